package life

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/seed"
	"holdfast/test/tier"
)

var (
	seedCount = flag.Int("seeds", 0, "run this many stories, from the one that -seed selects on")
	noShrink  = flag.Bool("no-shrink", false, "print a story that fails with all its steps")
	narrate   = flag.Bool("narrate", false, "print the stories that pass too")
)

// TestStories runs random stories. `./dev life` runs it with new seeds on all cores.
func TestStories(t *testing.T) {
	first := seed.Value(t)
	for number := range uint64(cmp.Or(*seedCount, tier.Size(6, 200))) {
		t.Run(fmt.Sprint(first+number), func(t *testing.T) {
			plan := newStory(first + number)
			result := tell(t, plan)
			if result.rule == "" {
				if *narrate {
					t.Log("\n" + strings.Join(result.lines, "\n"))
				}
				return
			}

			if !*noShrink {
				result = shrink(t, plan, result)
			}
			t.Errorf("\n%v\n\nTo run it again: ./dev life 1 %d", result, plan.seed)
			if testing.Verbose() {
				t.Log(strings.Join(result.logs, "\n"))
			}
		})
	}
}

// leftOut lists the operations that no story uses although they may change something, with the
// reasons.
var leftOut = map[*api.Operation]string{
	api.OpCreateGroup.Operation:  needsAgents,
	api.OpUpdateGroup.Operation:  needsAgents,
	api.OpDeleteGroup.Operation:  needsAgents,
	api.OpMoveGroup.Operation:    needsAgents,
	api.OpRetryGroup.Operation:   needsAgents,
	api.OpRecoverGroup.Operation: needsAgents,
	api.OpReplicate.Operation:    needsAgents,

	api.OpCopy.Operation:           needsOldServer,
	api.OpSetPredecessor.Operation: needsOldServer,
	api.OpHoldListings.Operation:   needsOldServer,
	api.OpWithdraw.Operation:       needsOldServer,
	api.OpRetire.Operation:         needsOldServer,
	api.OpReportHold.Operation:     needsOldServer,

	api.OpInspect.Operation:    changesNothing,
	api.OpDiagnostic.Operation: changesNothing,
	api.OpTestAlerts.Operation: changesNothing,
}

const (
	needsAgents = "failover groups run resource agents, which are programs in real time; " +
		"the simulator of package failover and the lab's part \"groups\" cover them"
	needsOldServer = "it is a step of `holdfast switch`, which needs another NFS server and changes the " +
		"firewall of its machine; the lab's part \"switch\" covers it"
	changesNothing = "it changes nothing, and is a POST only for the sake of its body"
)

// TestEveryOperationIsUsed takes every step of the administrator in a cluster in which nothing else
// breaks, so each must succeed. A new operation fails this test until an action uses it.
func TestEveryOperationIsUsed(t *testing.T) {
	calm := action{do: func(t *turn) { t.calm = true }}
	named := func(names ...string) (actions []action) {
		for _, name := range names {
			actions = append(actions, actionNamed(name))
		}
		return actions
	}
	inEachExport := action{do: func(t *turn) {
		for _, e := range t.volumes[0].exports {
			t.on(t.someDataNode(), "snapshot", "create", "v1", e.path, "all")
			e.snapshots = append(e.snapshots, &snapshot{name: "all", files: withoutHandles(e.files)})
		}
	}}
	withoutFirst := action{do: func(t *turn) { t.volumes[0].owned = !t.volumes[0].owned }}

	stories := []story{
		script(threeNodes, slices.Concat(
			[]action{calm},
			named("add an export", "change the guest's access", "take a snapshot"),
			[]action{inEachExport},
			named("restore a file", "restore a directory", "cancel a restore"),
			named("roll back", "remove an export", "clone a snapshot", "delete a snapshot",
				"resize a volume", "apply a file", "move a volume", "check a volume", "rebuild a copy", "drill",
				"hold a lock", "release a client", "change a volume's keys", "use the page", "add a user",
				"withdraw a credential", "add a user", "withdraw a credential", "add a user", "withdraw a credential",
				"issue a certificate", "withdraw a credential", "set up a mirror", "send a mirror's changes",
				"take a snapshot", "lock a snapshot", "edit a volume's size", "create a volume"),
			[]action{withoutFirst},
			named("write a file", "set a backup job", "run a backup", "restore a backup", "verify the backups",
				"change a backup key", "back up a copy", "take over from a backup"),
			[]action{withoutFirst},
		)...),

		script(threeNodes, slices.Concat(
			[]action{calm},
			named("restart a node", "maintenance", "set a zone", "withdraw a join token", "add and remove a disk",
				"finalize an upgrade", "lose all but one machine", "follow the advice", "add a node",
				"follow the advice", "remove a node", "follow the advice", "cut a node's power"),
			[]action{{do: func(t *turn) { t.sleep(10 * time.Second) }}},
			named("replace the cluster's keys"),
		)...),

		script(twoNodes, named("break the fencing", "cut a node's power")...),
	}

	used := map[*api.Operation]bool{}
	for _, plan := range stories {
		result := tell(t, plan)
		if result.rule != "" {
			t.Fatalf("\n%v", result)
		}
		maps.Copy(used, result.used)
	}

	for _, op := range api.Operations() {
		switch {
		case op.Reads():
		case used[op] && leftOut[op] != "":
			t.Errorf("%s is used, so remove it from leftOut", op.Pattern)
		case !used[op] && leftOut[op] == "":
			t.Errorf("no story uses %s: add an action for it, or add it to leftOut with the reason", op.Pattern)
		}
	}
}
