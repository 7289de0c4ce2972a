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
	cloud := amazontest.New(t)
	self := cloud.Launch("a", "10.0.0.11/24", "")
	other := cloud.Launch("b", "10.0.1.12/24", "")
	connect := amazontest.Connector(t, cloud, self)

	timeout := time.Minute
	expect := func(action, id string, code int, says, state string) {
		t.Helper()
		time.Sleep(amazontest.Delay) // for the cloud's cached answers
		request, err := Parse([]string{"action=" + action, "plug=" + id, ""})
		if err != nil {
			t.Fatal(err)
		}
		request.Poll = time.Millisecond
		request.Timeout = timeout

		var out bytes.Buffer
		got := request.Run(t.Context(), connect, &out, &out)
		cloud.Change(func() {
			wrongState := state != "" && other.State != state
			if got != code || !strings.Contains(out.String(), says) || wrongState {
				t.Errorf("%s: exit code %d and %q, with the instance %s; want %d, %q and %s",
					action, got, &out, other.State, code, says, state)
			}
		})
	}

	needs := (&Request{Instance: other.ID}).Permissions()
	amazontest.Restrict(t, cloud, needs[:1])
	expect("status", other.ID, exitFailed, "may not call StopInstances", "running")
	expect("off", other.ID, exitFailed, "may not call StopInstances", "running")

	amazontest.Restrict(t, cloud, needs)
	expect("status", other.ID, exitOK, "ON", "running")
	expect("status", "i-ff", exitFailed, "NotFound", "running")
	expect("off", self.ID, exitFailed, "is this instance", "running")
	cloud.Change(func() { self.State = "stopping" })
	expect("off", other.ID, exitFailed, "stopping itself", "running")
	cloud.Change(func() { self.State = "running" })

	cloud.Inject("StopInstances", awstest.Throttled(7))
	expect("off", other.ID, exitOK, "", "stopped")
	expect("status", other.ID, exitOff, "OFF", "stopped")
	expect("reboot", other.ID, exitOK, "", "")
	for running := false; !running; {
		cloud.Change(func() { running = other.State == "running" })
		time.Sleep(time.Millisecond)
	}
	amazontest.RequireAllUsed(t, cloud.Calls(), needs)

	// Descriptions that are out of date.
	cloud.Change(func() {
		other.State = "running"
		other.StaleState = "stopped"
	})
	expect("off", other.ID, exitOK, "", "stopped")
	cloud.Change(func() { other.StaleState = "running" })
	cloud.FailZone("b")
	expect("on", other.ID, exitOK, "", "pending")
	cloud.Change(func() { other.StaleState = "" })

	// An instance that is stuck on its way down may still be running.
	cloud.Change(func() { other.State = "stopping" })
	expect("status", other.ID, exitOK, "ON", "stopping")
	timeout = 10 * amazontest.Delay
	expect("off", other.ID, exitFailed, "", "stopping")
}

func FuzzParse(f *testing.F) {
	f.Add("action=off\nplug=i-0a\npower_timeout=5\n# comment")
	f.Add("action=off\nplug=\ndelay=5")
	f.Fuzz(func(t *testing.T, input string) {
		request, err := Parse(strings.Split(input, "\n"))
		if err != nil {
			return
		}

		lacksInstance := request.Action != "metadata" && !strings.HasPrefix(request.Instance, "i-")
		if request.Timeout <= 0 || lacksInstance {
			t.Errorf("%q is accepted as %+v, want a positive timeout and an instance ID", input, request)
		}
	})
}
