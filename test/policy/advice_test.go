package policy

import (
	"go/ast"
	"regexp"
	"strings"
	"testing"
)

// givesUp matches the commands that give up a node, a copy or data.
var givesUp = regexp.MustCompile("`holdfast (node (replace|confirm-off)|recover|clients release)|" +
	"`holdfast [^`]*--(force|delete-data|repair|discard)")

// adviceEvidence lists the files in internal whose messages name such a command, with the evidence
// on which they do so. Package alert has its own test, and help texts describe rather than advise.
var adviceEvidence = map[string]string{
	"admin/drill/scratch.go":          "the drill has just added that export, under a new name",
	"admin/redundancy/retire.go":      "checksums have failed",
	"admin/workflow/access.go":        "the node has no connection, and the administrator wants to replace it",
	"admin/workflow/repair.go":        "api.NodeStatus.Gone",
	"admin/workflow/rotation.go":      "the node has never reported to the cluster",
	"node/diskadmin/checks.go":        "the administrator wants to replace the data directory",
	"admin/workflow/snapshots.go":     "the destination of the requested clone is in the way",
	"cli/check.go":                    "the digests of the copies",
	"cli/forming/enter.go":            "the machine is blank, and the command checks for a majority",
	"cli/node_off.go":                 "the administrator has confirmed that the node is off",
	"cluster/join/init.go":            "the node cannot read its own identity",
	"cluster/machine.go":              "the node's own cluster state is damaged",
	"cluster/nodes.go":                "a blank machine has asked for the node's name",
	"cluster/placegroup.go":           "the holder's lease has expired, or DRBD has marked the copy as outdated",
	"failover/grouprunner/drbd.go":    "DRBD's own state",
	"failover/paircontrol/control.go": "the administrator has confirmed that the node is off",
	"node/admission/service.go":       "the administrator has asked for another witness",
	"server/datasetadmin/survey.go":   "the restore is unfinished",
	"node/node.go":                    "the node cannot open its own cluster state",
	"backup/offsite/tracker.go":       "the administrator has canceled the restore that was filling the export",
	"backup/offsite/restore.go":       "the export holds only an unfinished transfer",
	"node/recovery/plan.go":           "a recovery was requested, and no election has succeeded",
	"server/auditlog/replicas.go":     "the leaving copy does not respond, and no other has supplied the records",
	"server/volumeserver/damage.go":   "the disk has returned bad data",
	"server/volumeserver/retire.go":   "api.NodeStatus.Gone",
	"storage/ledger/ledger.go":        "the node cannot read its own ledger",
	"volume/dataset/snapshot.go":      "the clone has stalled for lack of space",
}

// TestDestructiveMessages keeps destructive advice from spreading to messages that lack evidence.
func TestDestructiveMessages(t *testing.T) {
	found := 0
	eachFile(t, func(path string, isTest bool, f *ast.File) {
		name, internal := strings.CutPrefix(path, "internal/")
		if isTest || !internal || strings.HasPrefix(name, "admin/alert/") {
			return
		}

		ast.Inspect(f, func(node ast.Node) bool {
			switch node := node.(type) {
			case *ast.KeyValueExpr:
				key, ok := node.Key.(*ast.Ident)
				return !ok || key.Name != "Long"
			case *ast.BasicLit:
				if !givesUp.MatchString(node.Value) {
					break
				}
				found++
				if adviceEvidence[name] == "" {
					t.Errorf("%s: state in adviceEvidence what justifies %s", path, node.Value)
				}
			}
			return true
		})
	})

	if found == 0 {
		t.Error("found no message with destructive advice, want those that adviceEvidence lists")
	}
}
