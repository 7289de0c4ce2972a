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

func newMachine(t *testing.T, c *awstest.Cloud, address, agent string, with ...string) *machine {
	m := &machine{Instance: c.Launch("a", address, ""), t: t, agent: Named(agent)}
	m.call = Call{StateDir: t.TempDir(), Connect: amazontest.Connector(t, c, m.Instance), Environ: []string{"OCF_RESOURCE_INSTANCE=a/b", "OCF_RESKEY_CRM_meta_interval=0"}}
	for _, p := range with {
		m.call.Environ = append(m.call.Environ, "OCF_RESKEY_"+p)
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
		leads func(c *awstest.Cloud, m *machine) bool
	}{
		{"aws-route", []string{"ip=172.16.0.1"}, func(c *awstest.Cloud, m *machine) bool { return c.Routed("172.16.0.1/32", m.Instance) }},
		{"aws-address", []string{"ip=10.0.0.50"}, func(c *awstest.Cloud, m *machine) (has bool) {
			c.Change(func() { has = slices.Contains(m.Secondary, "10.0.0.50") })
			return has
		}},
		{"aws-route53", []string{"zone=Z0123456789ABC", "name=NFS.example.com."}, func(c *awstest.Cloud, m *machine) bool { return c.Record("nfs.example.com") == m.IP.String() }},
	} {
		t.Run(tt.agent, func(t *testing.T) {
			c := amazontest.New(t)
			c.AddTable(false)
			c.AddTable(true)
			c.AddTable(false)
			target, err := Named(tt.agent).Parse(tt.with)
			if err != nil {
				t.Fatal(err)
			}
			needs := target.Permissions(amazon.Scope{VPC: c.VPC})
			amazontest.Restrict(t, c, needs)
			a := newMachine(t, c, "10.0.0.11/24", tt.agent, tt.with...)
			b := newMachine(t, c, "10.0.0.12/24", tt.agent, tt.with...)
			leads := func(m *machine, when string) {
				t.Helper()
				if !tt.leads(c, m) {
					t.Fatalf("%s, clients are not directed to %s", when, m.IP)
				}
			}
			a.expect("monitor", ocfNotRunning, "not been started")
			a.expect("start", ocfOK, "")
			a.expect("monitor", ocfOK, "")
			leads(a, "after the start")

			c.Inject("*", awstest.Throttled(2))
			b.expect("start", ocfOK, "")
			a.expect("monitor", ocfNotRunning, "not")
			a.expect("start", ocfOK, "") // the late call of a deposed leader
			b.expect("monitor", ocfNotRunning, "not")
			b.expect("start", ocfOK, "")

			c.Inject("*", awstest.Throttled(0))
			b.expect("monitor", ocfError, "RequestLimitExceeded")
			a.expect("stop", ocfOK, "")
			a.expect("monitor", ocfNotRunning, "")
			c.Inject("*", nil)
			leads(b, "after the deposed instance has stopped")
			amazontest.RequireAllUsed(t, c.Calls(), needs)

			amazontest.Restrict(t, c, nil)
			a.expect("start", ocfError, "holdfast-aws policy")
			leads(b, "after a denied start")
		})
	}
}

func TestRouteInOtherTablesDespiteFailure(t *testing.T) {
	c := amazontest.New(t)
	c.AddTable(false)
	m := newMachine(t, c, "10.0.0.11/24", "aws-route", "ip=172.16.0.1")
	c.Inject("CreateRoute", &awstest.Fault{Code: "RouteLimitExceeded", Status: 400, Times: 1})
	m.expect("start", ocfError, "RouteLimitExceeded")
	if !slices.Contains(c.Calls(), "ec2:CreateRoute") {
		t.Error("the other table was not changed")
	}
	m.expect("monitor", ocfNotRunning, "rtb-")
	m.expect("start", ocfOK, "")
	c.AddTable(false)
	m.expect("monitor", ocfNotRunning, "rtb-")
	m.expect("start", ocfOK, "")
	c.Change(func() { m.Filtered = true })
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
		c := amazontest.New(t)
		m := newMachine(t, c, "10.0.0.11/24", tt.agent, strings.Fields(tt.with)...)
		m.expect("start", ocfNotConfigured, tt.says)
		if calls := c.Calls(); slices.ContainsFunc(calls, func(call string) bool { return strings.HasPrefix(call, "ec2:") && !strings.Contains(call, "Describe") }) {
			t.Errorf("%s %s changed something: %v", tt.agent, tt.with, calls)
		}
	}
}

func TestMetadata(t *testing.T) {
	for _, a := range Agents {
		var meta struct {
			Name       string     `xml:"name,attr"`
			Parameters []struct{} `xml:"parameters>parameter"`
		}
		if err := xml.Unmarshal([]byte(a.metadata()), &meta); err != nil || meta.Name != a.Name || len(meta.Parameters) != len(a.parameters) {
			t.Errorf("%s: %+v, %v", a.Name, meta, err)
		}
	}
}

func TestDeletedTable(t *testing.T) {
	c := amazontest.New(t)
	with := []string{"ip=172.16.0.1", "tables=rtb-ff," + c.AddTable(false)}
	m := newMachine(t, c, "10.0.0.11/24", "aws-route", with...)
	m.expect("start", ocfOK, "")
	m.expect("monitor", ocfOK, "")
	target, err := m.agent.Parse(with)
	if err != nil {
		t.Fatal(err)
	}
	client := amazontest.Connect(t, c, m.Instance)
	if !slices.ContainsFunc(target.Permissions(amazon.Scope{}), func(p amazon.Permission) bool { return amazon.Refused(p.Verify(t.Context(), client)) }) {
		t.Error("the checks do not report the missing table")
	}
}
