package cluster

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// propose applies a command as the leader would propose it, and returns its events.
func (b *bench) propose(cmd Command) []event.Event {
	b.t.Helper()
	before := b.m.State()
	cmd.OmitEventDetails(before.Version)
	cmd.Edits = EditsOf(before, &cmd)
	b.must(cmd)
	return b.m.State().Events[len(before.Events):]
}

func TestEventsHaveTheirOwnChanges(t *testing.T) {
	b := newBench(t)
	expect := func(cmd Command, want ...string) {
		t.Helper()
		var got []string
		for _, e := range b.propose(cmd) {
			e.Text = e.Summary
			for _, change := range e.Changes.List() {
				e.Text += fmt.Sprintf(" | %s %s", change.Op, change.Key)
			}
			got = append(got, e.Sentence())
		}
		if !slices.Equal(got, want) {
			t.Errorf("got the events %q, want %q", got, want)
		}
	}

	expect(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.100/24")}},
		"volume v: was created on a | add volumes[v]")
	export := config.NewExport("/a.b")
	expect(Command{SetExport: &SetExport{Volume: "v", Path: "/a.b", Export: &export, Add: true}},
		"volume v: export /a.b was added | add volumes[v].exports[/a.b]")
	expect(Command{SetNode: &SetNode{Name: "a", SecondPeer: new("h:1"), Fence: &config.Fence{Agent: "fence_apc"}}},
		"node a: can also be reached at h:1 | add nodes[a].second_peer",
		"node a: can be fenced by fence_apc | add nodes[a].fence")

	next := b.m.State().Spec().Clone()
	next.Tick = config.Duration(time.Second)
	next.Nodes[0].Zone = "east"
	next.Volumes[0].Size = 1 << 30
	next.Volumes[0].Exports[0].Audit = "opens"
	next.Volumes = append(next.Volumes, spec("w", "10.0.0.101/24"))
	next.Groups = []config.GroupSpec{{Name: "g", Resources: []config.GroupResource{{Systemd: "db"}}}}
	expect(Command{ApplySpec: &ApplySpec{Base: b.m.State().Revision, Spec: *next}},
		`node a: is now in zone "east" | add nodes[a].zone`,
		"volume v: the setting size was changed, and export /a.b was changed"+
			" | add volumes[v].size | add volumes[v].exports[/a.b].audit",
		"volume w: was created on a | add volumes[w]",
		"the tick is now 1s | add tick",
		"group g: was created | add groups[g]")

	next.Groups[0].Stopped = true
	expect(Command{SetGroup: &SetGroup{Spec: next.Groups[0]}},
		"group g: the setting stopped was changed | change groups[g].stopped")
	expect(Command{RemoveGroup: &RemoveGroup{Name: "g"}}, "group g: was deleted | remove groups[g]")
	expect(Command{RemoveVolume: &RemoveVolume{Name: "w"}},
		"volume w: was deleted along with its data | remove volumes[w]")

	// A node that starts from a checkpoint must have equal events.
	encoded, _ := encodeDocument(b.m.State(), b.index)
	loaded, _, err := decodeDocument(encoded)
	if err != nil || !slices.Equal(loaded.Events, b.m.State().Events) {
		t.Errorf("after a restart: got %v and error %v, want the events %v", loaded, err, b.m.State().Events)
	}
}

func TestEditsAreBoundedAndRedacted(t *testing.T) {
	old := specWithSecrets("oldSECRET")
	state := &State{
		Version:  clusterversion.Newest,
		Nodes:    []Node{{Name: "a", Fence: old.Nodes[0].Fence}},
		Volumes:  []Volume{{Spec: old.Volumes[0]}},
		Failover: []FailoverGroup{{Spec: old.Groups[0]}},
	}
	next := specWithSecrets("newSECRET")
	volume := &next.Volumes[0]
	for i := range 100 {
		volume.Exports = append(volume.Exports, config.NewExport(fmt.Sprint("/", i, strings.Repeat("<", 1000))))
	}

	for _, cmd := range []Command{
		{ApplySpec: &ApplySpec{Spec: *next}},
		{SetVolume: &SetVolume{Spec: *volume}},
		{SetGroup: &SetGroup{Spec: next.Groups[0]}},
		{SetNode: &SetNode{Name: "a", Fence: &next.Nodes[0].Fence}},
	} {
		total := 0
		for subject, edit := range EditsOf(state, &cmd).BySubject {
			total += len(edit.Changes.List()) + edit.More
			if size := edit.Changes.Size(); size == 0 || size > maxEditBytes {
				t.Errorf("%s: got %d bytes of changes, want 1 to %d", subject, size, maxEditBytes)
			}
			if text := fmt.Sprint(edit); strings.Contains(text, "SECRET") {
				t.Errorf("%s: got %s, want no secret", subject, text)
			}
		}
		if want := len(ChangesOf(state, &cmd)); total != want {
			t.Errorf("got %d listed or counted changes, want %d", total, want)
		}
	}
}

func TestNoEventDetailsBeforeFinalizing(t *testing.T) {
	b := emptyBench(t)
	b.must(Command{Init: &Init{ID: "cid", Node: Node{Number: 1, Name: "a", MaxVersion: clusterversion.Oldest}}})
	note := Command{Note: &event.Event{Kind: event.Refused, Severity: event.Critical}}
	b.propose(note)
	b.propose(Command{SetNode: &SetNode{Name: "a", Zone: new("east")}})
	note.OmitEventDetails(clusterversion.Oldest)

	encoded, _ := json.Marshal([]any{note, b.m.State()})
	for _, key := range []string{"severity", "summary", "changes", "checklist"} {
		if strings.Contains(string(encoded), key) {
			t.Errorf("got %s, want no key %s", encoded, key)
		}
	}
	for _, cmd := range []Command{{SetChecklist: &SetChecklist{}}, {DrillPassed: &DrillPassed{}}} {
		if err := b.m.State().CheckSettings(&cmd); err == nil {
			t.Errorf("%+v: got no error, want a refusal", cmd)
		}
	}
}

func TestFloodSparesRareEvents(t *testing.T) {
	for version, want := range map[uint32]struct{ kept, first int }{
		clusterversion.Oldest: {kept: maxEvents, first: 2002},
		clusterversion.Newest: {kept: maxEvents + maxOlderEvents, first: 1},
	} {
		pending := &change{state: &State{Version: version}, cmd: &Command{}}
		pending.note(&event.Event{Kind: event.Move, Severity: event.Warning})
		for range 1000 {
			for _, kind := range []event.Kind{event.Move, event.Config, event.Refused} {
				pending.note(&event.Event{Kind: kind})
			}
		}

		events := pending.state.Events
		if len(events) != want.kept || int(events[0].Seq) != want.first {
			t.Fatalf("version %d: got %d events from number %d, want %+v", version, len(events), events[0].Seq, want)
		}
		if got := events[len(events)-maxEvents].Seq; got != 2002 {
			t.Errorf("version %d: the newest events start at %d, want 2002", version, got)
		}
	}
}

func TestAlertsKeepTheirEnds(t *testing.T) {
	pending := &change{state: &State{Version: clusterversion.Newest}, cmd: &Command{}}
	for range 500 {
		for _, severity := range []event.Severity{event.Warning, event.Critical} {
			pending.note(&event.Event{Kind: event.Alert, Alert: "x", Severity: severity})
			pending.note(&event.Event{Kind: event.Alert, Alert: "x", Over: true})
		}
	}

	events := pending.state.Events
	for i, raised := range events {
		if !raised.Over && events[i+1].Seq != raised.Seq+1 {
			t.Fatalf("event %d is followed by %d, want the end of its alert", raised.Seq, events[i+1].Seq)
		}
	}
}
