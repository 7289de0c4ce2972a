package web

import (
	"encoding/json"
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
)

// unreachable lists the public operations that the page does not call, each with the reason.
var unreachable = map[string]string{
	// The page gets the same from another operation.
	"Exports": "Config has the exports of all volumes",
	"Health":  "it is the part of Status that a provisioner may see",
	"History": "VolumeHistory has the last hour too",
	"Inspect": "the dry run of Edit includes it",
	"OpenAPI": "the page fetches it by its path, to learn the paths of the others",
	"Volumes": "Status and Config have the same, without every client",

	// Edit changes the same settings, without sending the others.
	"Apply":        "it replaces the whole configuration",
	"SetNode":      "it has no dry run for the review",
	"UpdateGroup":  "it replaces a whole failover group",
	"UpdateVolume": "it replaces a whole volume",

	// Only programs need these.
	"CreateLink":  "it is the way into the page; colleagues get a user",
	"ReportDrill": "Drill records its own result",
	"Tunnel":      "it carries NFS for the CSI driver",

	// `holdfast switch` runs as root beside the old server.
	"Copy":           "a step of `holdfast switch copy`",
	"HoldListings":   "a step of `holdfast switch undo`",
	"Predecessor":    "a step of `holdfast switch`; Status has the stage and the old clients",
	"ReportHold":     "a step of `holdfast switch`",
	"SetPredecessor": "a step of `holdfast switch`",
	"Withdraw":       "a step of `holdfast switch undo`",

	// After a disaster, the right step depends on what is left on each machine.
	"BackUpCopy":   "it rescues one node's copy into a directory of that machine",
	"Recover":      "it gives up acknowledged writes, and must run on the right survivor",
	"RecoverGroup": "it accepts incomplete data, which must first be examined on the machine",
	"TakeOver":     "it replaces a lost cluster, once, on machines that were just installed",

	// These are rare, and one step of work in a shell.
	"ChangeRepositoryKey": "it is for a repository without a job; the page changes the keys of jobs",
	"CreateGroup":         "its agents, mounts and units must be set up and tried on the machines",
	"Diagnostic":          "`holdfast doctor report` adds the machine's journal, and makes one archive",
	"Diff":                "its output of up to a million paths is for scripts; the page shows versions",
	"Keys":                "it belongs to SetKeys; an alert reports a certificate that expires",
	"Readmit":             "its token is for a command on the node that was shut out",
	"Replicate":           "it ends a migration from a failover group, whose storage is then taken down",
	"Rotate":              "it ends all sessions, including the one that would show what to do next",
	"SetKeys":             "keytabs and private keys come from kadmin and openssl, and stay off desktops",
}

// scripts returns the page's own scripts by their URLs, without the leading slash.
func scripts(t *testing.T) map[string]string {
	t.Helper()
	all := map[string]string{}
	err := fs.WalkDir(embedded, "static", func(path string, _ fs.DirEntry, err error) error {
		name := strings.TrimPrefix(path, "static/")
		if err != nil || !strings.HasSuffix(name, ".js") || strings.HasPrefix(name, "lib/") {
			return err
		}

		source, err := embedded.ReadFile(path)
		all[name] = string(source)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// occurrences counts the matches of a pattern's first group in the scripts, outside of imports and
// comments.
func occurrences(t *testing.T, pattern string) map[string]int {
	ignored := regexp.MustCompile(`(?m)^import [^;]*;|^\s*(//|/?\*).*`)
	wanted := regexp.MustCompile(pattern)

	counts := map[string]int{}
	for _, source := range scripts(t) {
		for _, match := range wanted.FindAllStringSubmatch(ignored.ReplaceAllString(source, ""), -1) {
			counts[match[1]]++
		}
	}
	return counts
}

// TestPageReachesEveryOperation fails for a new operation until the page calls it, or unreachable
// says why it does not.
func TestPageReachesEveryOperation(t *testing.T) {
	var description struct {
		Paths map[string]map[string]struct{ OperationID string }
	}
	text, err := os.ReadFile("../publicapi/openapi.json")
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &description); err != nil {
		t.Fatal(err)
	}
	declared := map[string]bool{}
	for _, methods := range description.Paths {
		for _, operation := range methods {
			declared[operation.OperationID] = true
		}
	}

	calls := occurrences(t, `\bop\.([A-Z]\w*)`)
	for name := range declared {
		if calls[name] == 0 && unreachable[name] == "" {
			t.Errorf("the page does not call %s: add an action or a view, or give the reason in unreachable", name)
		}
	}
	for name := range calls {
		if !declared[name] {
			t.Errorf("the page calls %s, which is not a public operation", name)
		}
	}
	for name := range unreachable {
		if calls[name] > 0 || !declared[name] {
			t.Errorf("%s is called by the page, or does not exist: remove it from unreachable", name)
		}
	}
}

// TestScriptsUseTheirExports finds an action that no view offers, whose operation would only seem
// to be reachable.
func TestScriptsUseTheirExports(t *testing.T) {
	uses := occurrences(t, `(\w+)`)
	for name := range occurrences(t, `export (?:const|class|(?:async )?function) (\w+)`) {
		if uses[name] < 2 {
			t.Errorf("no script uses %s", name)
		}
	}
}
