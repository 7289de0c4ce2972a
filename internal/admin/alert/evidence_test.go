package alert

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
)

// destructiveAdvice matches advice that gives up a node, a copy or data.
var destructiveAdvice = regexp.MustCompile("node (replace|remove|confirm-off)|(?i:run|with|use) `holdfast recover|" +
	"--(force|delete-data|copies|repair|discard)|clients release|(volume|snapshot) delete|" +
	"snapshot rollback|delete its data|^holdfast recover")

// situation is a series of changes to a healthy cluster.
type situation []func(s *api.Status)

// advice returns the remedies and details of the situation's alerts.
func (changes situation) advice() string {
	s := changes.status()
	Fill(s)

	var lines []string
	for _, a := range s.Alerts {
		lines = append(lines, a.Remedy, a.Detail)
	}
	return strings.Join(lines, "\n")
}

// adviceCase is a situation that justifies destructive advice. Each look-alike turns it into a
// harmless one with the same symptom.
type adviceCase struct {
	want       string
	evidence   situation
	lookAlikes situation
}

// adviceCases returns, by name, the situations in which destructive advice is given.
func adviceCases() map[string]adviceCase {
	type change = func(s *api.Status)
	lost := func(names ...string) change {
		return func(s *api.Status) { silence(s, names...) }
	}
	editSilent := func(edit func(n *api.NodeStatus)) change {
		return func(s *api.Status) {
			for i := range s.Nodes {
				if s.Nodes[i].State == api.NodeSilent {
					edit(&s.Nodes[i])
				}
			}
		}
	}

	ownFault := func(kind api.FaultKind) change {
		return func(s *api.Status) { s.Nodes[0].Faults = []api.Fault{{Kind: kind, Node: "a", Peer: "b"}} }
	}
	copyFault := func(kind api.FaultKind) change { return volumeFault(api.Fault{Kind: kind, Node: "c"}) }
	restore := func(code cause.Code) change {
		trouble := api.ExportTrouble{Path: "/home", Cause: api.Cause{Code: code}}
		return summary(api.DatasetSummary{Stalled: []api.ExportTrouble{trouble}})
	}

	noVolumeLeader := func(s *api.Status) { leaderlessFor(s, 10*time.Second) }
	voting := func(config api.Voting) change {
		return func(s *api.Status) { s.Volumes[0].Voting = config }
	}
	movingFromB := func(s *api.Status) {
		s.Volumes[0].Members = []string{"a", "c", "w"}
		s.Volumes[0].Former = []string{"b"}
		s.Volumes[0].Voting.Voters = []string{"a", "b", "w"}
	}
	noClusterLeader := func(s *api.Status) {
		s.ClusterLeader = ""
		s.Quorum.Leaderless = 10 * time.Second
	}

	// These changes give the silence of the lost nodes a harmless cause.
	slow := editSilent(func(n *api.NodeStatus) {
		n.Connected = true
		n.AbsentFor = 0
	})
	restarting := editSilent(func(n *api.NodeStatus) { n.AbsentFor = 20 * time.Second })
	wrongClock := editSilent(func(n *api.NodeStatus) { n.State = api.NodeRefuses })
	missingDisk := editSilent(func(n *api.NodeStatus) {
		n.State = api.NodeAnswers
		n.Connected = true
		n.Faults = []api.Fault{{Kind: api.FaultDiskFailed, Node: n.Name, Setting: "fast"}}
	})
	longTick := func(s *api.Status) { s.ElectionSlack = time.Minute }
	runningCopy := func(s *api.Status) { s.Volumes[0].Replicas[2].FullCopy = true }
	notLost := situation{slow, restarting, wrongClock, missingDisk}

	const rebuild, confirm = "--repair --wrong c", "confirm-off b"
	stuckGroup := onGroup(api.GroupStatus{State: api.GroupSilent, Node: "b", DownFor: time.Hour, Stuck: true})
	return map[string]adviceCase{
		"a lost node":            {"node replace c", situation{lost("c")}, notLost},
		"a volume's majority":    {"recover main", situation{lost("b", "c"), noVolumeLeader}, notLost},
		"the cluster's majority": {"recover`", situation{lost("b", "c"), noClusterLeader}, notLost},
		"a majority that lacks a new member": {
			"recover main",
			situation{lost("b"), noVolumeLeader, voting(api.Voting{Voters: []string{"a", "b"}})},
			append(situation{voting(api.Voting{Voters: []string{"a", "b", "c"}})}, notLost...),
		},
		"a majority of the outgoing voters": {
			"recover main",
			situation{
				lost("b"), noVolumeLeader,
				voting(api.Voting{Voters: []string{"a", "b", "c"}, Outgoing: []string{"a", "b"}}),
			},
			notLost,
		},
		"a former member with the latest data": {
			"recover main",
			situation{lost("b", "c"), noVolumeLeader, movingFromB},
			situation{func(s *api.Status) { s.Nodes[1].AbsentFor = 20 * time.Second }}, // only c is gone
		},
		"the last node": {
			"If the other nodes are permanently lost",
			situation{lost("b", "c", "w"), noVolumeLeader, noClusterLeader}, notLost,
		},
		"a rolled-back copy": {
			"recover main",
			situation{lost("b"), noVolumeLeader, copyFault(api.FaultRolledBack)},
			situation{slow, restarting, wrongClock, missingDisk, longTick},
		},
		"a pair's newer node":    {"recover`", situation{lost("b"), ownFault(api.FaultPairBehind)}, notLost},
		"a pair that waits":      {confirm, situation{lost("b"), ownFault(api.FaultPairWaits)}, situation{slow}},
		"a pair that is fencing": {confirm, situation{lost("b"), ownFault(api.FaultPairFencing)}, situation{slow}},
		"a pair that is stuck":   {confirm, situation{lost("b"), ownFault(api.FaultPairStuck)}, situation{slow}},
		"a group's holder":       {confirm, situation{stuckGroup}, situation{slow, missingDisk}},
		"a split pair": {
			"node replace NODE", situation{ownFault(api.FaultPairSplit)}, situation{ownFault(api.FaultPairAlone)},
		},
		"a node that is ahead": {
			"node replace a --force", situation{ownFault(api.FaultAhead)}, situation{ownFault(api.FaultRolledBack)},
		},
		"a damaged copy": {
			rebuild, situation{copyFault(api.FaultDamaged)}, situation{copyFault(api.FaultNoSpace)},
		},
		"a copy without files": {rebuild, situation{copyFault(api.FaultFilesGone)}, situation{runningCopy}},
		"an expired witness": {
			"node replace w",
			situation{func(s *api.Status) { s.Nodes[3].State = api.NodeExpired }},
			situation{func(s *api.Status) { s.Nodes[3].Connected = true }}, // only this node's clock says so
		},
		"a removed node": {
			"delete its data",
			situation{lost("b", "c", "w"), wrongClock, func(s *api.Status) { s.Revoked = true }},
			situation{func(s *api.Status) { s.Revoked = false }},
		},
		"a snapshot that frees enough": {
			"snapshot remove",
			situation{usedOf(100, &api.Reclaim{Path: "/home", Name: "old", Bytes: 11 << 30})},
			situation{usedOf(100, &api.Reclaim{Path: "/home", Name: "old", Bytes: 1 << 30})},
		},
		"an interrupted restore": {
			"--delete-data", situation{restore(cause.Interrupted)}, situation{restore(cause.Running)},
		},
	}
}

// TestDestructiveAdvice checks that destructive advice is given on evidence, and not for its
// harmless look-alikes. It fails for any such advice in this package that has no case.
func TestDestructiveAdvice(t *testing.T) {
	var given string
	for name, c := range adviceCases() {
		advice := c.evidence.advice()
		given += advice + "\n"
		if !strings.Contains(advice, c.want) || len(c.lookAlikes) == 0 {
			t.Errorf("%s: want look-alikes, and %q in:\n%s", name, c.want, advice)
		}

		for i, lookAlike := range c.lookAlikes {
			harmless := append(slices.Clone(c.evidence), lookAlike)
			if advice := harmless.advice(); destructiveAdvice.MatchString(advice) {
				t.Errorf("%s, look-alike %d: want no destructive advice, got:\n%s", name, i, advice)
			}
		}
	}

	placeholder := regexp.MustCompile(`%[a-z]|\\\$[a-z]+`)
	for _, text := range alertLiterals(t) {
		if !destructiveAdvice.MatchString(text) {
			continue
		}
		pattern := placeholder.ReplaceAllString(regexp.QuoteMeta(text), ".*")
		if !regexp.MustCompile(pattern).MatchString(given) {
			t.Errorf("add a case with look-alikes to adviceCases for %q", text)
		}
	}
}

// TestStuckGroupOnRunningNode checks that clients are not left waiting without a way out when the
// advice to confirm that a node is off is withheld.
func TestStuckGroupOnRunningNode(t *testing.T) {
	group := api.GroupStatus{State: api.GroupSilent, Node: "b", DownFor: time.Hour, Stuck: true}
	remedies := map[api.NodeState]string{
		api.NodeAnswers: "the service holdfast-groups",
		api.NodeSilent:  "restart it if it hangs",
	}

	for state, want := range remedies {
		running := func(s *api.Status) {
			s.Nodes[1].State = state
			s.Nodes[1].Connected = true
		}
		advice := situation{onGroup(group), running}.advice()
		if !strings.Contains(advice, want) {
			t.Errorf("%s: want %q in:\n%s", state, want, advice)
		}
	}
}

// TestRemediesNameCauses checks that no remedy sends the reader elsewhere for the cause.
func TestRemediesNameCauses(t *testing.T) {
	elsewhere := regexp.MustCompile(`(?i)holdfast explain|in the details|for details|to see why|fix the cause`)
	for _, text := range alertLiterals(t) {
		if elsewhere.MatchString(text) {
			t.Errorf("%q: name the cause, or use fixCause with NamesCause", text)
		}
	}

	for _, e := range examples {
		s := healthy()
		e.is(s)
		Fill(s)
		for _, a := range s.Alerts {
			if strings.HasPrefix(a.Remedy, fixCause) && !strings.HasSuffix(a.Remedy, ": "+a.Detail) {
				t.Errorf("%s: %q does not name the cause %q", a.Code, a.Remedy, a.Detail)
			}
		}
	}
}

// commandPattern returns the command line that a call of holdfast builds, with %s for each word
// that is not a literal.
func commandPattern(call *ast.CallExpr) string {
	line := "holdfast"
	for _, argument := range call.Args {
		word := "%s"
		if literal, ok := argument.(*ast.BasicLit); ok {
			word, _ = strconv.Unquote(literal.Value) // the compiler has accepted it as a string
		}
		line += " " + word
	}
	return line
}

// alertLiterals returns the package's string literals and commands, except for those of the
// manual's table.
func alertLiterals(t *testing.T) []string {
	var texts []string
	collect := func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.KeyValueExpr:
			key, ok := node.Key.(*ast.Ident)
			return !ok || !slices.Contains([]string{"Message", "Meaning", "Action"}, key.Name)
		case *ast.CallExpr:
			if types.ExprString(node.Fun) == "holdfast" {
				texts = append(texts, commandPattern(node))
			}
		case *ast.BasicLit:
			text, _ := strconv.Unquote(node.Value) // a number has no text
			texts = append(texts, text)
		}
		return true
	}

	names, _ := filepath.Glob("*.go")
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, collect)
	}

	if len(texts) == 0 {
		t.Fatal("the source files were not found")
	}
	return texts
}

// While a lost node is being replaced it still has its vote, but the remedy for an unmounted disk
// is to mount it.
func TestUnmountedDiskDuringReplacement(t *testing.T) {
	advice := situation{func(s *api.Status) {
		silence(s, "b")
		leaderlessFor(s, 10*time.Second)
		s.Nodes[0].Faults = []api.Fault{{Kind: api.FaultDiskFailed, Node: "a", Setting: "big"}}

		volume := &s.Volumes[0]
		volume.Disk = "big"
		volume.Members = []string{"a", "c", "w"}
		volume.Former = []string{"b"}
		volume.Voting.Voters = []string{"a", "b", "w"}
	}}.advice()

	if !strings.Contains(advice, "Bring back disk big of node a") || strings.Contains(advice, "recover main") {
		t.Errorf("want the disk back, and no recovery, got:\n%s", advice)
	}
}
