package nfs4

import (
	"testing"
	"time"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
)

// estimateTest drives a leader's estimate of Rereading, and nothing else.
type estimateTest struct {
	t       *testing.T
	leader  *Leader
	limits  locks.Limits
	now     int64
	applies bool // the result of Config.CouldDelegateOld
}

func newEstimateTest(t *testing.T) *estimateTest {
	e := &estimateTest{t: t, limits: locks.DefaultLimits, now: 1e18, applies: true}
	e.leader = &Leader{program: New(Config{CouldDelegateOld: func(uint32) bool { return e.applies }})}
	return e
}

func (e *estimateTest) open(client locks.ClientID, ino schema.Ino) {
	e.leader.rereading.requests.Add(1)
	e.leader.rereading.noteOpen(client, schema.Handle{Export: 1, Ino: ino}, &e.limits, e.now)
}

func (e *estimateTest) close(client locks.ClientID, ino schema.Ino) {
	e.leader.rereading.requests.Add(1)
	e.leader.rereading.noteClose(clientFile{client: client, ino: ino})
}

func (e *estimateTest) visit(client locks.ClientID, ino schema.Ino) {
	e.open(client, ino)
	e.close(client, ino)
}

func (e *estimateTest) pass(d time.Duration) {
	for range d / time.Second {
		e.now += int64(time.Second)
		e.leader.UpdateRereading(e.now)
	}
}

// load sends some requests that reread a file, and some others.
func (e *estimateTest) load(rereading, others int64) {
	for range rereading / 2 {
		e.visit(1, 1)
	}
	e.leader.rereading.requests.Add(others)
}

func (e *estimateTest) wantReport(when string, want bool) {
	e.t.Helper()
	if got := e.leader.Rereading(); (got != nil) != want {
		e.t.Fatalf("%s: got %+v, want a report = %t", when, got, want)
	}
}

func TestAvoidableRequests(t *testing.T) {
	const cost = requestsPerDelegation
	for _, tt := range []struct {
		name string
		load func(e *estimateTest)
		want int64
	}{
		{"different files and clients", func(e *estimateTest) {
			e.visit(1, 1)
			e.visit(1, 2)
			e.visit(2, 1)
		}, -3 * cost},
		{"often enough", func(e *estimateTest) {
			for range 10 {
				e.visit(1, 1)
				e.pass(returnPeriod)
			}
		}, 9*2 - cost},
		{"after the return", func(e *estimateTest) {
			e.visit(1, 1)
			e.pass(2 * returnPeriod)
			e.visit(1, 1)
		}, -2 * cost},
		{"opens that share a close", func(e *estimateTest) {
			e.open(1, 1)
			e.open(1, 1)
			e.visit(1, 1)
			e.close(1, 1)
		}, 3 - cost},
		{"more files than a client may have", func(e *estimateTest) {
			e.limits.DelegationsPerClient = 3
			for i := range schema.Ino(20) {
				e.visit(1, i%10)
				e.pass(returnPeriod / 10)
			}
		}, 3 * (2 - cost)},
		{"more files than the volume may have", func(e *estimateTest) {
			e.limits.Delegations = 3
			for i := range locks.ClientID(30) {
				e.visit(i%10, 1)
			}
		}, 3 * (4 - cost)},
	} {
		e := newEstimateTest(t)
		tt.load(e)
		if got := e.leader.rereading.avoidable[1]; got != tt.want {
			t.Errorf("%s: got %d avoidable requests, want %d", tt.name, got, tt.want)
		}
	}
}

func TestRereadingIsReportedSteadily(t *testing.T) {
	e := newEstimateTest(t)
	e.pass(50 * time.Minute)
	e.load(100_000, 80_000)
	e.pass(59 * time.Minute)
	e.wantReport("59 minutes after the first open", false)
	e.pass(2 * time.Minute)
	e.wantReport("at 55 %", true)

	e.load(0, 40_000)
	e.pass(time.Hour)
	e.wantReport("after falling to 45 %", true)
	e.load(0, 60_000)
	e.pass(time.Hour)
	e.wantReport("after falling to 36 %", false)
	e.load(50_000, 0)
	e.pass(time.Hour)
	e.wantReport("after rising to 45 %", false)
	e.load(200_000, 0)
	e.pass(time.Hour)
	e.wantReport("after rising to 66 %", true)

	e.pass(23 * time.Hour)
	e.wantReport("after 23 idle hours", true)
	e.pass(time.Hour)
	e.wantReport("after an idle day", false)
}

func TestLittleRereadingIsNotReported(t *testing.T) {
	e := newEstimateTest(t)
	for range 30 {
		e.load(minAvoidablePerHour-100, 0)
		e.pass(time.Hour)
		e.wantReport("below ten requests a second", false)
	}
}

func TestRereadingFollowsSettingsAndClock(t *testing.T) {
	e := newEstimateTest(t)
	e.load(100_000, 0)
	e.now -= int64(1000 * time.Hour)
	e.pass(61 * time.Minute)
	e.wantReport("an hour after the clock was set back", true)

	e.applies = false
	e.pass(returnPeriod)
	e.wantReport("once the export has delegations", false)
}
