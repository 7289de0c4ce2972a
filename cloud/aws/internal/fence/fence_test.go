package fence

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"holdfast/cloud/aws/internal/amazon/amazontest"
	"holdfast/test/awstest"
)

func TestFence(t *testing.T) {
	c := amazontest.New(t)
	self := c.Launch("a", "10.0.0.11/24", "")
	other := c.Launch("b", "10.0.1.12/24", "")
	connect := amazontest.Connector(t, c, self)
	timeout := time.Minute
	expect := func(action, id string, code int, says, state string) {
		t.Helper()
		time.Sleep(amazontest.Delay) // for the cloud's cached answers
		r, err := Parse([]string{"action=" + action, "plug=" + id, ""})
		if err != nil {
			t.Fatal(err)
		}
		r.Poll = time.Millisecond
		r.Timeout = timeout
		var out bytes.Buffer
		got := r.Run(t.Context(), connect, &out, &out)
		c.Change(func() {
			if got != code || !strings.Contains(out.String(), says) || (state != "" && other.State != state) {
				t.Errorf("%s: exit code %d and %q, with the instance %s; want %d, %q and %s", action, got, &out, other.State, code, says, state)
			}
		})
	}
	needs := (&Request{Instance: other.ID}).Permissions()
	amazontest.Restrict(t, c, needs[:1])
	expect("status", other.ID, exitFailed, "may not call StopInstances", "running")
	expect("off", other.ID, exitFailed, "may not call StopInstances", "running")

	amazontest.Restrict(t, c, needs)
	expect("status", other.ID, exitOK, "ON", "running")
	expect("status", "i-ff", exitFailed, "NotFound", "running")
	expect("off", self.ID, exitFailed, "is this instance", "running")
	c.Change(func() { self.State = "stopping" })
	expect("off", other.ID, exitFailed, "stopping itself", "running")
	c.Change(func() { self.State = "running" })

	c.Inject("StopInstances", awstest.Throttled(7))
	expect("off", other.ID, exitOK, "", "stopped")
	expect("status", other.ID, exitOff, "OFF", "stopped")
	expect("reboot", other.ID, exitOK, "", "")
	for running := false; !running; time.Sleep(time.Millisecond) {
		c.Change(func() { running = other.State == "running" })
	}
	amazontest.RequireAllUsed(t, c.Calls(), needs)

	// Descriptions that are out of date.
	c.Change(func() {
		other.State = "running"
		other.Described = "stopped"
	})
	expect("off", other.ID, exitOK, "", "stopped")
	c.Change(func() { other.Described = "running" })
	c.FailZone("b")
	expect("on", other.ID, exitOK, "", "pending")
	c.Change(func() { other.Described = "" })

	// An instance that is stuck on its way down may still be running.
	c.Change(func() { other.State = "stopping" })
	expect("status", other.ID, exitOK, "ON", "stopping")
	timeout = 10 * amazontest.Delay
	expect("off", other.ID, exitFailed, "", "stopping")
}

func FuzzParse(f *testing.F) {
	f.Add("action=off\nplug=i-0a\npower_timeout=5\n# comment")
	f.Add("action=off\nplug=\ndelay=5")
	f.Fuzz(func(t *testing.T, input string) {
		if r, err := Parse(strings.Split(input, "\n")); err == nil && (r.Timeout <= 0 || (r.Action != "metadata" && !strings.HasPrefix(r.Instance, "i-"))) {
			t.Errorf("%q is accepted as %+v", input, r)
		}
	})
}
