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

// Fragments of CBOR (RFC 8949), which CloudWatch speaks.
const (
	cborEmptyMap = "\xa0"
	// cborErrorType starts a map with the one key "__type". A length byte and a string follow.
	cborErrorType = "\xa1\x66__type\x78"
	cborNamespace = "Namespace\x68Holdfast"
	// cborValueOne is the key "Value" with the first bytes of the float64 1.0.
	cborValueOne = "Value\xfb\x3f\xf0"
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
func (c *Cloud) Inject(action string, fault *Fault) { c.Change(func() { c.faults[action] = fault }) }

// refusal is an error of the API.
type refusal struct {
	status        int
	code, message string
}

func refuse(code, format string, args ...any) *refusal {
	return &refusal{status: http.StatusBadRequest, code: code, message: fmt.Sprintf(format, args...)}
}

type cached struct {
	answer   string
	cachedAt time.Time
}

// call is a request that has been parsed.
type call struct {
	service, action string
	params          url.Values
	raw             *http.Request
	body            []byte
}

// Handler serves the API and the instance metadata to one instance or, if from is nil, to the
// instance that has the client's address.
func (c *Cloud) Handler(from *Instance) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caller := from
		if remote, err := netip.ParseAddrPort(r.RemoteAddr); caller == nil && err == nil {
			c.Change(func() {
				caller = find(c.instances, func(i *Instance) bool { return i.IP == remote.Addr() })
			})
		}

		body, err := io.ReadAll(r.Body)
		switch {
		case caller == nil || err != nil:
			http.NotFound(w, r)
		case strings.HasPrefix(r.URL.Path, "/latest/"):
			c.Change(func() { c.metadata(w, r, caller) })
		case !strings.Contains(r.Header.Get("Authorization"), "Credential=ASIAROLE/"):
			// ASIAROLE is the access key that the metadata service hands out.
			http.Error(w, "the request is not signed with the instance's role", http.StatusUnauthorized)
		default:
			c.serve(w, parse(r, body), caller)
		}
	})
}

// parse finds the service and the action of a request.
func parse(r *http.Request, body []byte) *call {
	req := &call{service: "ec2", raw: r, body: body}
	switch {
	case r.URL.Path == metricsPath:
		req.service = "cloudwatch"
		req.action = "PutMetricData"
	case strings.HasPrefix(r.URL.Path, zonesPath) && r.Method == http.MethodGet:
		req.service = "route53"
		req.action = "ListResourceRecordSets"
	case strings.HasPrefix(r.URL.Path, zonesPath):
		req.service = "route53"
		req.action = "ChangeResourceRecordSets"
	default:
		req.params, _ = url.ParseQuery(string(body)) // An invalid query has no action.
		req.action = req.params.Get("Action")

		// EC2 and Auto Scaling have the same form of request, but different API versions.
		const autoScalingVersion = "2011-01-01"
		if req.params.Get("Version") == autoScalingVersion {
			req.service = "autoscaling"
		}
	}
	return req
}

// fault returns the fault that applies to a call, and counts the call against Fault.Times. A fault
// for the action itself takes precedence over one for "*". If none applies, the result is the zero
// Fault.
func (c *Cloud) fault(action string, caller *Instance) Fault {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, key := range []string{action, "*"} {
		fault := c.faults[key]
		applies := fault != nil && (fault.From == nil || fault.From == caller)
		if !applies {
			continue
		}

		// A count of 0 means no limit, so a limited fault is removed at its last use.
		if fault.Times == 1 {
			delete(c.faults, key)
		}
		fault.Times = max(fault.Times-1, 0)
		return *fault
	}
	return Fault{}
}

// serve executes a call, unless a fault is injected, and answers in the service's own format.
func (c *Cloud) serve(w http.ResponseWriter, req *call, caller *Instance) {
	fault := c.fault(req.action, caller)
	time.Sleep(fault.Hold)

	var answer string
	var refused *refusal
	if fault.Code != "" {
		refused = &refusal{status: fault.Status, code: fault.Code, message: "injected"}
	} else {
		c.Change(func() { answer, refused = c.execute(req) })
	}

	switch {
	case req.service == "cloudwatch":
		w.Header().Set("Smithy-Protocol", "rpc-v2-cbor")
		w.Header().Set("Content-Type", "application/cbor")
		answer = cborEmptyMap
		if refused != nil {
			w.WriteHeader(refused.status)
			answer = cborErrorType + string(rune(len(refused.code))) + refused.code
		}
	case refused != nil:
		w.WriteHeader(refused.status)
		detail := element("Error", leaf("Code", refused.code), leaf("Message", refused.message))
		answer = element("ErrorResponse", detail)
		if req.service == "ec2" {
			answer = element("Response", element("Errors", detail), leaf("RequestID", time.Now().String()))
		}
	}
	_, _ = io.WriteString(w, answer) // The caller may have given up.
}

// element returns an XML element around children, which are XML already.
func element(name string, children ...string) string {
	return "<" + name + ">" + strings.Join(children, "") + "</" + name + ">"
}

// leaf returns an XML element that holds a value as text.
func leaf(name string, value any) string { return element(name, html.EscapeString(fmt.Sprint(value))) }

// execute passes a call to its service. The caller holds c.mu.
func (c *Cloud) execute(req *call) (answer string, refused *refusal) {
	if c.closed {
		return "", refuse("Unavailable", "the test has ended")
	}

	switch req.service {
	case "route53":
		return c.route53(req)
	case "cloudwatch":
		return "", c.putMetric(req)
	case "autoscaling":
		answer, refused = c.autoScaling(req)
		return element(req.action+"Response", element(req.action+"Result", answer)), refused
	}

	if strings.HasPrefix(req.action, "Describe") {
		return c.describeCached(req)
	}
	answer, refused = c.changeEC2(req)
	return element(req.action+"Response", answer), refused
}

// describeCached answers a query to EC2. For the length of the delay, the same query gets the same
// answer, however stale.
func (c *Cloud) describeCached(req *call) (string, *refusal) {
	if refused := c.permit(req); refused != nil {
		return "", refused
	}
	if old := c.cache[string(req.body)]; time.Since(old.cachedAt) < c.Delay {
		return old.answer, nil
	}

	answer, refused := c.describeEC2(req)
	if refused != nil {
		return "", refused
	}
	answer = element(req.action+"Response", answer)

	// The model answers status checks itself, because those of moto cannot fail.
	if c.Moto != "" && !strings.HasSuffix(req.action, "Status") {
		answer = c.repeatInMoto(req.params)
	}
	c.cache[string(req.body)] = cached{answer: answer, cachedAt: time.Now()}
	return answer, nil
}

// permit returns nil if a call may be executed, and records the call for Calls. The policy must
// allow the action on every resource in needs. Like AWS, permit answers a permitted dry run with an
// error too, so that the caller changes nothing.
func (c *Cloud) permit(req *call, needs ...resource) *refusal {
	action := req.service + ":" + req.action
	allowed := c.policy.allows(action, needs...)
	switch {
	case !allowed && req.service == "ec2":
		return &refusal{
			status:  http.StatusForbidden,
			code:    "UnauthorizedOperation",
			message: "You are not authorized to perform this operation.",
		}
	case !allowed:
		return &refusal{
			status:  http.StatusForbidden,
			code:    "AccessDenied",
			message: "not authorized to perform: " + action,
		}
	case req.params.Get("DryRun") == "true":
		return &refusal{
			status:  http.StatusPreconditionFailed,
			code:    "DryRunOperation",
			message: "Request would have succeeded, but DryRun flag is set.",
		}
	}

	c.calls = append(c.calls, action)
	return nil
}

// metadata serves version 2 of the instance metadata service.
func (c *Cloud) metadata(w http.ResponseWriter, r *http.Request, instance *Instance) {
	if r.Method == http.MethodPut && r.URL.Path == "/latest/api/token" {
		w.Header().Set("X-Aws-Ec2-Metadata-Token-Ttl-Seconds", "21600")
		fmt.Fprint(w, "token")
		return
	}
	if r.Header.Get("X-Aws-Ec2-Metadata-Token") != "token" {
		http.Error(w, "a token is required", http.StatusUnauthorized)
		return
	}

	nic := "meta-data/network/interfaces/macs/" + instance.MAC + "/"
	identity := fmt.Sprintf(`{"instanceId":%q,"availabilityZone":%q,"region":%q}`, instance.ID, instance.Zone, Region)
	credentials := fmt.Sprintf(
		`{"Code":"Success","AccessKeyId":"ASIAROLE","SecretAccessKey":"none","Token":"none","Expiration":%q}`,
		time.Now().Add(time.Hour).UTC().Format(time.RFC3339))
	items := map[string]string{
		"dynamic/instance-identity/document":      identity,
		"meta-data/iam/security-credentials/":     "role",
		"meta-data/iam/security-credentials/role": credentials,
		"meta-data/mac":                instance.MAC,
		nic + "interface-id":           instance.NIC,
		nic + "vpc-id":                 c.VPC,
		nic + "local-ipv4s":            strings.Join(instance.addresses(), "\n"),
		nic + "subnet-ipv4-cidr-block": instance.Subnet.String(),
	}

	item, ok := items[strings.TrimPrefix(r.URL.Path, "/latest/")]
	if !ok {
		http.NotFound(w, r)
		return
	}
	fmt.Fprint(w, item)
}

// autoScaling executes a call of Auto Scaling, which reads or sets the health of one instance.
func (c *Cloud) autoScaling(req *call) (string, *refusal) {
	// Each of the two actions has its own name for the parameter.
	instance := c.instance(req.params.Get("InstanceId") + req.params.Get("InstanceIds.member.1"))
	member := instance != nil && instance.Group != ""
	switch {
	case req.action == "DescribeAutoScalingInstances":
		if refused := c.permit(req); refused != nil || !member {
			return element("AutoScalingInstances"), refused
		}

		status := "HEALTHY"
		if instance.Unhealthy {
			status = "UNHEALTHY"
		}
		item := element("member",
			leaf("InstanceId", instance.ID),
			leaf("AutoScalingGroupName", instance.Group),
			leaf("HealthStatus", status),
			leaf("LifecycleState", "InService"))
		return element("AutoScalingInstances", item), nil
	case req.action != "SetInstanceHealth":
		return "", refuse("InvalidAction", "the model has no %s", req.action)
	case !member:
		return "", refuse("ValidationError", "Instance Id not found - No managed instance found")
	}

	arn := "arn:aws:autoscaling:" + Region + ":" + account + ":autoScalingGroup:0:autoScalingGroupName/" +
		instance.Group
	if refused := c.permit(req, resource{arn: arn}); refused != nil {
		return "", refused
	}
	instance.Unhealthy = req.params.Get("HealthStatus") == "Unhealthy"
	return "", nil
}

// putMetric looks for the namespace and the value in the CBOR body, without decoding it.
func (c *Cloud) putMetric(req *call) *refusal {
	need := resource{arn: "*", keys: map[string]string{}}
	if bytes.Contains(req.body, []byte(cborNamespace)) {
		need.keys["cloudwatch:namespace"] = "Holdfast"
	}
	if refused := c.permit(req, need); refused != nil {
		return refused
	}

	healthy := bytes.Contains(req.body, []byte(cborValueOne))
	c.metrics = append(c.metrics, healthy)
	return nil
}

// route53 executes a call of Route 53, which changes or lists one record.
func (c *Cloud) route53(req *call) (string, *refusal) {
	zone, _, _ := strings.Cut(strings.TrimPrefix(req.raw.URL.Path, zonesPath+"/"), "/")
	var change struct {
		Action string `xml:"ChangeBatch>Changes>Change>Action"`
		Name   string `xml:"ChangeBatch>Changes>Change>ResourceRecordSet>Name"`
		Type   string `xml:"ChangeBatch>Changes>Change>ResourceRecordSet>Type"`
		TTL    string `xml:"ChangeBatch>Changes>Change>ResourceRecordSet>TTL"`
		Value  string `xml:"ChangeBatch>Changes>Change>ResourceRecordSet>ResourceRecords>ResourceRecord>Value"`
	}
	isChange := req.raw.Method == http.MethodPost
	if err := xml.Unmarshal(req.body, &change); isChange && err != nil {
		return "", refuse("InvalidInput", "%v", err)
	}

	const key = "route53:ChangeResourceRecordSets"
	name := strings.TrimSuffix(change.Name, ".")
	need := resource{arn: "arn:aws:route53:::hostedzone/" + zone, keys: map[string]string{
		key + "NormalizedRecordNames": name,
		key + "RecordTypes":           change.Type,
		key + "Actions":               change.Action,
	}}
	if refused := c.permit(req, need); refused != nil {
		return "", refused
	}

	switch {
	case zone != c.HostedZone:
		return "", &refusal{
			status:  http.StatusNotFound,
			code:    "NoSuchHostedZone",
			message: "No hosted zone found with ID: " + zone,
		}
	case isChange && !strings.HasSuffix(name, ".example.com"):
		return "", refuse("InvalidChangeBatch", "RRSet with DNS name %s. is not permitted in zone example.com.", name)
	case isChange:
		c.records[name] = record{kind: change.Type, ttl: change.TTL, value: change.Value}
	}

	if c.Moto != "" {
		return c.toMoto("route53", req.raw.Method, req.raw.URL.RequestURI(), string(req.body)), nil
	}
	if isChange {
		info := element("ChangeInfo", leaf("Id", "/change/C1"), leaf("Status", "PENDING"))
		return element("ChangeResourceRecordSetsResponse", info), nil
	}
	return c.listRecord(req.raw.URL.Query().Get("name")), nil
}

// listRecord lists the record with the name start or, if there is none, the next one.
func (c *Cloud) listRecord(start string) string {
	first := ""
	for name := range c.records {
		earliest := first == "" || name < first
		if name >= start && earliest {
			first = name
		}
	}

	var sets string
	if found, ok := c.records[first]; ok {
		sets = element("ResourceRecordSet",
			leaf("Name", first+"."),
			leaf("Type", found.kind),
			leaf("TTL", found.ttl),
			element("ResourceRecords", element("ResourceRecord", leaf("Value", found.value))))
	}
	return element("ListResourceRecordSetsResponse", element("ResourceRecordSets", sets))
}
