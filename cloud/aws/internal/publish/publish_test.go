package publish

import (
	"bytes"
	"encoding/xml"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/cloud/aws/internal/amazon"
	"holdfast/cloud/aws/internal/amazon/amazontest"
	"holdfast/test/awstest"
)

// machine runs an agent on one instance.
type machine struct {
	*awstest.Instance
	t     *testing.T
	agent *Agent
	call  Call
}

func newMachine(t *testing.T, cloud *awstest.Cloud, address, agent string, with ...string) *machine {
	m := &machine{Instance: cloud.Launch("a", address, ""), t: t, agent: FindAgent(agent)}
	m.call = Call{
		StateDir: t.TempDir(),
		Connect:  amazontest.Connector(t, cloud, m.Instance),
		Environ:  []string{"OCF_RESOURCE_INSTANCE=a/b", "OCF_RESKEY_CRM_meta_interval=0"},
	}
	for _, parameter := range with {
		m.call.Environ = append(m.call.Environ, "OCF_RESKEY_"+parameter)
	}
	return m
}

// expect runs an action once the cloud's answers are current.
func (m *machine) expect(action string, code int, says string) {
	m.t.Helper()
	time.Sleep(amazontest.Delay)

	var out bytes.Buffer
	m.call.Action = action
	m.call.Stdout = &out
	m.call.Stderr = &out
	if got := m.agent.Run(m.t.Context(), &m.call); got != code || !strings.Contains(out.String(), says) {
		m.t.Errorf("%s on %s: exit code %d and %q; want %d and %q", action, m.IP, got, &out, code, says)
	}
}

// TestFailover runs each agent under its own policy, which must be sufficient and have no spare
// actions.
func TestFailover(t *testing.T) {
	for _, tt := range []struct {
		agent string
		with  []string
		leads func(cloud *awstest.Cloud, m *machine) bool
	}{
		{"aws-route", []string{"ip=172.16.0.1"}, func(cloud *awstest.Cloud, m *machine) bool {
			return cloud.Routed("172.16.0.1/32", m.Instance)
		}},
		{"aws-address", []string{"ip=10.0.0.50"}, func(cloud *awstest.Cloud, m *machine) (has bool) {
			cloud.Change(func() { has = slices.Contains(m.Secondary, "10.0.0.50") })
			return has
		}},
		{
			"aws-route53",
			[]string{"zone=Z0123456789ABC", "name=NFS.example.com."},
			func(cloud *awstest.Cloud, m *machine) bool { return cloud.Record("nfs.example.com") == m.IP.String() },
		},
	} {
		t.Run(tt.agent, func(t *testing.T) {
			cloud := amazontest.New(t)
			cloud.AddTable(false /* gateway */)
			cloud.AddTable(true /* gateway */)
			cloud.AddTable(false /* gateway */)

			target, err := FindAgent(tt.agent).Parse(tt.with)
			if err != nil {
				t.Fatal(err)
			}
			needs := target.Permissions(amazon.Scope{VPC: cloud.VPC})
			amazontest.Restrict(t, cloud, needs)

			first := newMachine(t, cloud, "10.0.0.11/24", tt.agent, tt.with...)
			second := newMachine(t, cloud, "10.0.0.12/24", tt.agent, tt.with...)
			leads := func(m *machine, when string) {
				t.Helper()
				if !tt.leads(cloud, m) {
					t.Fatalf("%s, clients are not directed to %s", when, m.IP)
				}
			}

			first.expect("monitor", ocfNotRunning, "not been started")
			first.expect("start", ocfOK, "")
			first.expect("monitor", ocfOK, "")
			leads(first, "after the start")

			cloud.Inject("*", awstest.Throttled(2))
			second.expect("start", ocfOK, "")
			first.expect("monitor", ocfNotRunning, "not")
			first.expect("start", ocfOK, "") // the late call of a deposed leader
			second.expect("monitor", ocfNotRunning, "not")
			second.expect("start", ocfOK, "")

			cloud.Inject("*", awstest.Throttled(0))
			second.expect("monitor", ocfError, "RequestLimitExceeded")
			first.expect("stop", ocfOK, "")
			first.expect("monitor", ocfNotRunning, "")
			cloud.Inject("*", nil)
			leads(second, "after the deposed instance has stopped")
			amazontest.RequireAllUsed(t, cloud.Calls(), needs)

			amazontest.Restrict(t, cloud, nil)
			first.expect("start", ocfError, "holdfast-aws policy")
			leads(second, "after a denied start")
		})
	}
}

func TestRouteInOtherTablesDespiteFailure(t *testing.T) {
	cloud := amazontest.New(t)
	cloud.AddTable(false /* gateway */)
	m := newMachine(t, cloud, "10.0.0.11/24", "aws-route", "ip=172.16.0.1")

	cloud.Inject("CreateRoute", &awstest.Fault{Code: "RouteLimitExceeded", Status: 400, Times: 1})
	m.expect("start", ocfError, "RouteLimitExceeded")
	if !slices.Contains(cloud.Calls(), "ec2:CreateRoute") {
		t.Error("the other table was not changed")
	}
	m.expect("monitor", ocfNotRunning, "rtb-")
	m.expect("start", ocfOK, "")

	cloud.AddTable(false /* gateway */)
	m.expect("monitor", ocfNotRunning, "rtb-")
	m.expect("start", ocfOK, "")

	cloud.Change(func() { m.SourceDestCheck = true })
	m.expect("monitor", ocfNotRunning, "source/destination check")
}

func TestMisconfiguration(t *testing.T) {
	for _, tt := range []struct{ agent, with, says string }{
		{"aws-route", "", "needs the parameter ip"},
		{"aws-route", "ip=172.16.0.1/32", "without a prefix length"},
		{"aws-route", "ip=172.16.0.1 table=rtb-1", "has no parameter table"},
		{"aws-route", "ip=10.0.5.5", "within the VPC's range"},
		{"aws-route", "ip=172.16.0.1 tables=rtb-ff", "has no route table rtb-ff"},
		{"aws-route", "ip=172.16.0.1 vpc=vpc-ff", "not in vpc-ff"},
		{"aws-route", "ip=172.16.0.1 interface=missing0", "no interface missing0"},
		{"aws-address", "ip=10.0.1.50", "not in this instance's subnet"},
		{"aws-address", "ip=10.0.0.11", "primary address"},
		{"aws-route53", "zone=Z1 name=nfs.example.com", "no hosted zone Z1"},
		{"aws-route53", "zone=Z0123456789ABC name=nfs.example.org", "not permitted in zone"},
		{"aws-route53", "zone=Z1 name=nfs.example.com ttl=1m", "not a number"},
	} {
		cloud := amazontest.New(t)
		m := newMachine(t, cloud, "10.0.0.11/24", tt.agent, strings.Fields(tt.with)...)
		m.expect("start", ocfNotConfigured, tt.says)

		isChange := func(call string) bool {
			return strings.HasPrefix(call, "ec2:") && !strings.Contains(call, "Describe")
		}
		if calls := cloud.Calls(); slices.ContainsFunc(calls, isChange) {
			t.Errorf("%s %s called %v, want only Describe calls to EC2", tt.agent, tt.with, calls)
		}
	}
}

func TestMetadata(t *testing.T) {
	for _, agent := range Agents {
		var meta struct {
			Name       string     `xml:"name,attr"`
			Parameters []struct{} `xml:"parameters>parameter"`
		}
		err := xml.Unmarshal([]byte(agent.metadata()), &meta)
		if err != nil || meta.Name != agent.Name || len(meta.Parameters) != len(agent.parameters) {
			t.Errorf("metadata: got %+v, %v; want %s with %d parameters", meta, err, agent.Name, len(agent.parameters))
		}
	}
}

func TestDeletedTable(t *testing.T) {
	cloud := amazontest.New(t)
	with := []string{"ip=172.16.0.1", "tables=rtb-ff," + cloud.AddTable(false /* gateway */)}
	m := newMachine(t, cloud, "10.0.0.11/24", "aws-route", with...)
	m.expect("start", ocfOK, "")
	m.expect("monitor", ocfOK, "")

	target, err := m.agent.Parse(with)
	if err != nil {
		t.Fatal(err)
	}
	client := amazontest.Connect(t, cloud, m.Instance)
	refused := func(p amazon.Permission) bool { return amazon.Refused(p.Verify(t.Context(), client)) }
	if !slices.ContainsFunc(target.Permissions(amazon.Scope{}), refused) {
		t.Error("the checks do not report the missing table")
	}
}
