package volume

import (
	"reflect"
	"testing"

	"holdfast/internal/storage/store"
)

func TestSettingsNeverGoBack(t *testing.T) {
	node := newHarness(t, store.NewMem())
	var want Settings

	for _, step := range []struct {
		name           string
		line, revision uint64
		takesEffect    bool
	}{
		{"first", 7, 10, true},
		{"newer", 7, 12, true},
		{"older", 7, 11, false},
		{"same revision", 7, 12, false},
		{"another line", 8, 1, true},
	} {
		proposed := Settings{Line: step.line, Revision: step.revision, Encoded: []byte(step.name)}
		node.mustApply(Entry{Kind: EntrySettings, Payload: proposed.Payload()})
		if step.takesEffect {
			want = proposed
		}

		check := func(when string, v *Volume) {
			t.Helper()
			if got := v.Settings(); !reflect.DeepEqual(got, want) {
				t.Errorf("%s, %s: got %+v, want %+v", step.name, when, got, want)
			}
		}
		check("after the entry", node.v)

		other := newHarness(t, store.NewMem())
		installFrom(t, node.v, other.v)
		check("in a full copy", other.v)

		node.open()
		check("after a restart", node.v)
	}
}
