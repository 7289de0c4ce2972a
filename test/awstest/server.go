package awstest

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"
)

const (
	zonesPath   = "/2013-04-01/hostedzone"
	metricsPath = "/service/GraniteServiceVersion20100801/operation/PutMetricData"
)

// Fault changes the handling of an action.
type Fault struct {
	// Code, if set, is the error to answer with, under the HTTP status Status.
	Code   string
	Status int
	// Times limits the number of affected calls; 0 means no limit.
	Times int
	// Hold delays the call, which takes effect even if the caller has given up.
	Hold time.Duration
	// From limits the fault to one instance's calls.
	From *Instance
}

// Throttled returns the fault of a throttled EC2 call.
func Throttled(times int) *Fault {
	return &Fault{Code: "RequestLimitExceeded", Status: http.StatusServiceUnavailable, Times: times}
}

// Inject sets or, with nil, removes the fault of an action such as "ReplaceRoute", or "*" for all.
func (c *Cloud) Inject(action string, f *Fault) { c.Change(func() { c.faults[action] = f }) }

// refusal is an error of the API.
type refusal struct {
	status        int
	code, message string
}

func refuse(code, format string, args ...any) *refusal {
	return &refusal{http.StatusBadRequest, code, fmt.Sprintf(format, args...)}
}

type cached struct {
	answer string
	at     time.Time
}

// call is a request that has been parsed.
type call struct {
	service, action string
	q               url.Values
	r               *http.Request
	body            []byte
}

// Handler serves the API and the instance metadata to one instance or, if from is nil, to the
// instance that has the client's address.
func (c *Cloud) Handler(from *Instance) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caller := from
		if at, err := netip.ParseAddrPort(r.RemoteAddr); caller == nil && err == nil {
			c.Change(func() { caller = find(c.instances, func(i *Instance) bool { return i.IP == at.Addr() }) })
		}
		body, err := io.ReadAll(r.Body)
		switch {
		case caller == nil || err != nil:
			http.NotFound(w, r)
		case strings.HasPrefix(r.URL.Path, "/latest/"):
			c.Change(func() { c.metadata(w, r, caller) })
		case !strings.Contains(r.Header.Get("Authorization"), "Credential=ASIAROLE/"):
			http.Error(w, "the request is not signed with the instance's role", http.StatusUnauthorized)
		default:
			c.serve(w, parse(r, body), caller)
		}
	})
}

func parse(r *http.Request, body []byte) *call {
	k := &call{service: "ec2", r: r, body: body}
	switch {
	case r.URL.Path == metricsPath:
		k.service = "cloudwatch"
		k.action = "PutMetricData"
	case strings.HasPrefix(r.URL.Path, zonesPath) && r.Method == http.MethodGet:
		k.service = "route53"
		k.action = "ListResourceRecordSets"
	case strings.HasPrefix(r.URL.Path, zonesPath):
		k.service = "route53"
		k.action = "ChangeResourceRecordSets"
	default:
		k.q, _ = url.ParseQuery(string(body)) // an invalid query has no action
		k.action = k.q.Get("Action")
		if k.q.Get("Version") == "2011-01-01" {
			k.service = "autoscaling"
		}
	}
	return k
}

// fault returns the fault that applies to a call.
func (c *Cloud) fault(action string, caller *Instance) Fault {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, key := range []string{action, "*"} {
		if f := c.faults[key]; f != nil && (f.From == nil || f.From == caller) {
			if f.Times == 1 {
				delete(c.faults, key)
			}
			f.Times = max(f.Times-1, 0)
			return *f
		}
	}
	return Fault{}
}

func (c *Cloud) serve(w http.ResponseWriter, k *call, caller *Instance) {
	f := c.fault(k.action, caller)
	time.Sleep(f.Hold)
	answer := ""
	no := &refusal{f.Status, f.Code, "injected"}
	if f.Code == "" {
		c.Change(func() { answer, no = c.execute(k) })
	}
	switch {
	case k.service == "cloudwatch":
		w.Header().Set("Smithy-Protocol", "rpc-v2-cbor")
		w.Header().Set("Content-Type", "application/cbor")
		answer = "\xa0"
		if no != nil { // CBOR: an empty map, or one with the error's type
			w.WriteHeader(no.status)
			answer = "\xa1\x66__type\x78" + string(rune(len(no.code))) + no.code
		}
	case no != nil:
		w.WriteHeader(no.status)
		answer = el("ErrorResponse", el("Error", text("Code", no.code), text("Message", no.message)))
		if k.service == "ec2" {
			answer = el("Response", el("Errors", el("Error", text("Code", no.code), text("Message", no.message))), text("RequestID", time.Now().String()))
		}
	}
	_, _ = io.WriteString(w, answer) // the caller may have given up
}

func el(name string, children ...string) string {
	return "<" + name + ">" + strings.Join(children, "") + "</" + name + ">"
}

func text(name string, value any) string { return el(name, html.EscapeString(fmt.Sprint(value))) }

func (c *Cloud) execute(k *call) (answer string, no *refusal) {
	if c.closed {
		return "", refuse("Unavailable", "the test has ended")
	}
	switch k.service {
	case "route53":
		return c.route53(k)
	case "cloudwatch":
		return "", c.putMetric(k)
	case "autoscaling":
		answer, no = c.autoScaling(k)
		return el(k.action+"Response", el(k.action+"Result", answer)), no
	}
	if !strings.HasPrefix(k.action, "Describe") {
		answer, no = c.changeEC2(k)
		return el(k.action+"Response", answer), no
	}
	if no := c.permit(k); no != nil {
		return "", no
	}
	if old := c.cache[string(k.body)]; time.Since(old.at) < c.Delay {
		return old.answer, nil
	}
	if answer, no = c.describeEC2(k); no != nil {
		return "", no
	}
	// moto has no status checks that can fail.
	answer = el(k.action+"Response", answer)
	if c.Moto != "" && !strings.HasSuffix(k.action, "Status") {
		answer = c.mirror(k.q)
	}
	c.cache[string(k.body)] = cached{answer, time.Now()}
	return answer, nil
}

// permit checks the policy, and ends a dry run.
func (c *Cloud) permit(k *call, needs ...resource) *refusal {
	action := k.service + ":" + k.action
	switch allowed := c.policy.allows(action, needs...); {
	case !allowed && k.service == "ec2":
		return &refusal{http.StatusForbidden, "UnauthorizedOperation", "You are not authorized to perform this operation."}
	case !allowed:
		return &refusal{http.StatusForbidden, "AccessDenied", "not authorized to perform: " + action}
	case k.q.Get("DryRun") == "true":
		return &refusal{http.StatusPreconditionFailed, "DryRunOperation", "Request would have succeeded, but DryRun flag is set."}
	}
	c.calls = append(c.calls, action)
	return nil
}

// metadata serves version 2 of the instance metadata service.
func (c *Cloud) metadata(w http.ResponseWriter, r *http.Request, i *Instance) {
	if r.Method == http.MethodPut && r.URL.Path == "/latest/api/token" {
		w.Header().Set("X-Aws-Ec2-Metadata-Token-Ttl-Seconds", "21600")
		fmt.Fprint(w, "token")
		return
	}
	if r.Header.Get("X-Aws-Ec2-Metadata-Token") != "token" {
		http.Error(w, "a token is required", http.StatusUnauthorized)
		return
	}
	nic := "meta-data/network/interfaces/macs/" + i.MAC + "/"
	item, ok := map[string]string{
		"dynamic/instance-identity/document":  fmt.Sprintf(`{"instanceId":%q,"availabilityZone":%q,"region":%q}`, i.ID, i.Zone, Region),
		"meta-data/iam/security-credentials/": "role",
		"meta-data/iam/security-credentials/role": fmt.Sprintf(`{"Code":"Success","AccessKeyId":"ASIAROLE","SecretAccessKey":"none","Token":"none","Expiration":%q}`,
			time.Now().Add(time.Hour).UTC().Format(time.RFC3339)),
		"meta-data/mac":                i.MAC,
		nic + "interface-id":           i.NIC,
		nic + "vpc-id":                 c.VPC,
		nic + "local-ipv4s":            strings.Join(append([]string{i.IP.String()}, i.Secondary...), "\n"),
		nic + "subnet-ipv4-cidr-block": i.Subnet.String(),
	}[strings.TrimPrefix(r.URL.Path, "/latest/")]
	if !ok {
		http.NotFound(w, r)
		return
	}
	fmt.Fprint(w, item)
}

func (c *Cloud) autoScaling(k *call) (string, *refusal) {
	i := c.instance(k.q.Get("InstanceId") + k.q.Get("InstanceIds.member.1"))
	member := i != nil && i.Group != ""
	switch {
	case k.action == "DescribeAutoScalingInstances":
		if no := c.permit(k); no != nil || !member {
			return el("AutoScalingInstances"), no
		}
		status := map[bool]string{false: "HEALTHY", true: "UNHEALTHY"}[i.Unhealthy]
		return el("AutoScalingInstances", el("member", text("InstanceId", i.ID), text("AutoScalingGroupName", i.Group), text("HealthStatus", status), text("LifecycleState", "InService"))), nil
	case k.action != "SetInstanceHealth":
		return "", refuse("InvalidAction", "the model has no %s", k.action)
	case !member:
		return "", refuse("ValidationError", "Instance Id not found - No managed instance found")
	}
	no := c.permit(k, resource{arn: "arn:aws:autoscaling:" + Region + ":" + account + ":autoScalingGroup:0:autoScalingGroupName/" + i.Group})
	if no == nil {
		i.Unhealthy = k.q.Get("HealthStatus") == "Unhealthy"
	}
	return "", no
}

// putMetric looks for the namespace and the value in the CBOR body, without decoding it.
func (c *Cloud) putMetric(k *call) *refusal {
	r := resource{"*", map[string]string{}}
	if bytes.Contains(k.body, []byte("Namespace\x68Holdfast")) {
		r.keys["cloudwatch:namespace"] = "Holdfast"
	}
	no := c.permit(k, r)
	if no == nil {
		c.metrics = append(c.metrics, bytes.Contains(k.body, []byte("Value\xfb\x3f\xf0")))
	}
	return no
}

func (c *Cloud) route53(k *call) (string, *refusal) {
	zone, _, _ := strings.Cut(strings.TrimPrefix(k.r.URL.Path, zonesPath+"/"), "/")
	var change struct {
		Action string `xml:"ChangeBatch>Changes>Change>Action"`
		Name   string `xml:"ChangeBatch>Changes>Change>ResourceRecordSet>Name"`
		Type   string `xml:"ChangeBatch>Changes>Change>ResourceRecordSet>Type"`
		TTL    string `xml:"ChangeBatch>Changes>Change>ResourceRecordSet>TTL"`
		Value  string `xml:"ChangeBatch>Changes>Change>ResourceRecordSet>ResourceRecords>ResourceRecord>Value"`
	}
	changes := k.r.Method == http.MethodPost
	if err := xml.Unmarshal(k.body, &change); changes && err != nil {
		return "", refuse("InvalidInput", "%v", err)
	}
	const key = "route53:ChangeResourceRecordSets"
	name := strings.TrimSuffix(change.Name, ".")
	if no := c.permit(k, resource{"arn:aws:route53:::hostedzone/" + zone, map[string]string{
		key + "NormalizedRecordNames": name, key + "RecordTypes": change.Type, key + "Actions": change.Action,
	}}); no != nil {
		return "", no
	}
	switch {
	case zone != c.HostedZone:
		return "", &refusal{http.StatusNotFound, "NoSuchHostedZone", "No hosted zone found with ID: " + zone}
	case changes && !strings.HasSuffix(name, ".example.com"):
		return "", refuse("InvalidChangeBatch", "RRSet with DNS name %s. is not permitted in zone example.com.", name)
	case changes:
		c.records[name] = record{change.Type, change.TTL, change.Value}
	}
	if c.Moto != "" {
		return c.toMoto("route53", k.r.Method, k.r.URL.RequestURI(), string(k.body)), nil
	}
	if changes {
		return el("ChangeResourceRecordSetsResponse", el("ChangeInfo", text("Id", "/change/C1"), text("Status", "PENDING"))), nil
	}
	// The list starts at the given name, whether or not it exists.
	first := ""
	for name := range c.records {
		if name >= k.r.URL.Query().Get("name") && (first == "" || name < first) {
			first = name
		}
	}
	var sets string
	if r, ok := c.records[first]; ok {
		sets = el("ResourceRecordSet", text("Name", first+"."), text("Type", r.kind), text("TTL", r.ttl), el("ResourceRecords", el("ResourceRecord", text("Value", r.value))))
	}
	return el("ListResourceRecordSetsResponse", el("ResourceRecordSets", sets)), nil
}
