package life

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// An edit replaces text that occurs once in a file of the product. In the replacement, BUG stands
// for a condition that is true if the edit's bug is selected.
type edit struct{ file, text, replacement string }

// returning is an edit that makes a function return at once.
func returning(file, header, results string) edit {
	return edit{file: file, text: header, replacement: header + "\nif BUG { return " + results + " }"}
}

// bugs are faults that prove that the rules can fail. They are compiled in only by
// TestBugsAreFound, so the product has no switches for them.
var bugs = map[string][]edit{
	// Releases 1.0 and 1.1 had the faults of this block.
	"old settings": {
		{
			file:        "internal/server/volumeserver/settings.go",
			text:        "carried := st.volume.Settings()",
			replacement: "carried := st.volume.Settings(); if BUG { carried = headerOf(st.cached) }",
		},
		returning("internal/server/volumeserver/settings.go", "confirm(ctx context.Context) error {", "nil"),
	},
	"jobs are not checked": {
		returning("internal/backup/offsite/readiness.go", "check(ctx context.Context) error {", "nil"),
	},
	"unconfirmed requests": {
		returning("internal/node/confirm/confirm.go", "w http.ResponseWriter, r *http.Request) error {", "nil"),
		returning("internal/cluster/credential.go", "Check(s *State) error {", "nil"),
		returning("internal/admin/workflow/workflow.go", "settings func(*cluster.State) T,\n) error {", "nil"),
	},
	"hidden lag": {
		returning("internal/node/clustergroup/confirm.go", "peer *core.PeerStatus) time.Duration {", "0"),
		{
			// Otherwise the hung disk, with which the scenario makes a node lag, would give it
			// away.
			file:        "internal/node/nodestatus/faults.go",
			text:        "case vfs.Awaiting():",
			replacement: "case vfs.Awaiting(), BUG:",
		},
	},
	"one loop for all disks": {
		{
			file: "internal/node/reconcile.go",
			text: "n.replicas.Assign(state, index)",
			replacement: "if BUG { for _, one := range n.disks.All() { _ = one.Verify() } }\n" +
				"n.replicas.Assign(state, index)",
		},
	},
	"absence is a failure": {
		{
			file:        "internal/node/disk/supervisor.go",
			text:        "previous := d.why",
			replacement: "previous := d.why; if BUG { d.lostWrite = true }",
		},
	},
	"replace takes any disk": {
		{
			file: "internal/storage/datadir/identity.go",
			text: `if claim.Intent == TakeOver && claim.otherOwnerIn(mark) != "" {`,
			replacement: `if claim.Intent == TakeOver && claim.otherOwnerIn(mark) != "" ||
				claim.Intent == Replace && BUG {`,
		},
	},
	"no relay": {
		returning("internal/node/clustergroup/relay.go", "chooseRelayed(raft *core.Status) {", ""),
	},
	"one deposition is a pattern": {
		{
			file:        "internal/raft/core/lease.go",
			text:        "if count >= tooManyDepositions {",
			replacement: "if count >= tooManyDepositions || BUG {",
		},
	},
	"overwrites count as growth": {
		returning("internal/volume/txn/space.go", "OverwritesProceed() bool {", "false"),
	},

	"no advice about the network": {
		returning("internal/admin/alert/remedy.go", "checkNetwork(text string, nodes ...string) remedy {",
			"prose(text)"),
	},
	"locks do not conflict": {
		returning("internal/nfs/locks/courtesy.go", "write bool) (rangelock.Lock[*lockOwner], bool) {",
			"rangelock.Lock[*lockOwner]{}, false"),
	},
}

// bugVariable is the environment variable that selects a bug in the edited product.
const bugVariable = "HOLDFAST_BUG"

// editedFiles returns the product's files that differ once all bugs are compiled in, by their
// absolute paths.
func editedFiles(t *testing.T) map[string]string {
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}

	files := map[string]string{}
	for name, edits := range bugs {
		for _, change := range edits {
			path := filepath.Join(root, change.file)
			if files[path] == "" {
				original, err := os.ReadFile(path)
				if err != nil {
					t.Fatalf("the bug %q: %v", name, err)
				}
				files[path] = strings.Replace(string(original), "\nimport (", "\nimport (bugs \"os\";", 1)
			}

			if count := strings.Count(files[path], change.text); count != 1 {
				t.Fatalf("the bug %q: %s has %q %d times, want once", name, change.file, change.text, count)
			}
			condition := fmt.Sprintf("bugs.Getenv(%q) == %q", bugVariable, name)
			replacement := strings.ReplaceAll(change.replacement, "BUG", condition)
			files[path] = strings.Replace(files[path], change.text, replacement, 1)
		}
	}
	return files
}

// TestBugsFit notices at once if a change makes a bug impossible to compile in. TestBugsAreFound
// takes minutes, and runs only at night.
func TestBugsFit(t *testing.T) {
	editedFiles(t)

	for _, rule := range []string{ruleData, ruleAccess, ruleRetention, ruleTruth, ruleStatus, ruleAdvice} {
		if !slices.ContainsFunc(scenarios, func(s scenario) bool { return s.rule == rule && bugs[s.bug] != nil }) {
			t.Errorf("no deliberate bug breaks the rule %q", rule)
		}
	}
}
