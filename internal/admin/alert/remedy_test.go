package alert

import (
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
)

var (
	quotedCommand      = regexp.MustCompile("`(holdfast|modprobe) [^`]*`")
	upperCaseWord      = regexp.MustCompile(`\b[A-Z]{2,}\b`)
	destructiveCommand = regexp.MustCompile(`recover|node replace|confirm-off|--delete-data|snapshot remove|--repair`)
)

// knownSituations returns the situations of the other tests, including their near misses.
func knownSituations() []situation {
	var all []situation
	for _, example := range examples {
		all = append(all, situation{example.is})
		if example.not != nil {
			all = append(all, situation{example.not})
		}
	}

	for _, c := range adviceCases() {
		all = append(all, c.evidence)
		for _, lookAlike := range c.lookAlikes {
			all = append(all, slices.Concat(c.evidence, situation{lookAlike}))
		}
	}

	// A starved node replaces many remedies.
	for _, changes := range slices.Clone(all) {
		all = append(all, slices.Concat(situation{using(throttled, "a")}, changes))
	}
	return all
}

// status returns the status of a situation, without its alerts.
func (changes situation) status() *api.Status {
	s := healthy()
	for _, change := range changes {
		change(s)
	}
	return s
}

// TestStepsMatchRemedies checks that each alert's steps agree with its sentence and can be taken.
func TestStepsMatchRemedies(t *testing.T) {
	for _, changes := range knownSituations() {
		s := changes.status()
		(&view{Status: s}).nameScarceResources()

		// Unlike Fill, evaluate keeps the symptoms, and does not append causes to the remedies.
		result := evaluate(s)
		for _, alert := range slices.Concat(result.alerts, result.symptoms) {
			if len(alert.Steps) == 0 {
				t.Errorf("%s: %q has no step", alert.Code, alert.Remedy)
			}
			checkQuotedCommands(t, &alert)
			for _, step := range alert.Steps {
				checkStepNodes(t, s, alert.Code, step)
				checkStepCommand(t, alert.Code, step)
			}
		}
	}
}

func checkQuotedCommands(t *testing.T, alert *api.Alert) {
	t.Helper()
	var inSteps []string
	for _, step := range alert.Steps {
		if step.Action == api.ActionRun {
			inSteps = append(inSteps, command(step).quoted())
		}
	}
	inSentence := quotedCommand.FindAllString(alert.Remedy, -1)

	slices.Sort(inSteps)
	slices.Sort(inSentence)
	if !slices.Equal(inSteps, inSentence) {
		t.Errorf("%s: the steps run %q, want the commands in %q", alert.Code, inSteps, alert.Remedy)
	}
}

func checkStepNodes(t *testing.T, s *api.Status, code string, step api.Step) {
	t.Helper()
	needNoNodes := []api.Action{api.ActionRun, api.ActionWait, api.ActionQuery, api.ActionOther}
	knowsNoNodes := len(s.Nodes) == 0
	if len(step.Nodes) == 0 && !knowsNoNodes && !slices.Contains(needNoNodes, step.Action) {
		t.Errorf("%s: the step %+v names no node", code, step)
	}

	if code == "node-returned" {
		return // it is about a node that is no longer a member
	}
	for _, name := range step.Nodes {
		if name != s.Node && s.NodeNamed(name) == nil {
			t.Errorf("%s: the step %+v names the unknown node %q", code, step, name)
		}
	}
}

func checkStepCommand(t *testing.T, code string, step api.Step) {
	t.Helper()
	var placeholders []string
	for _, word := range step.Command {
		if upperCaseWord.MatchString(word) {
			placeholders = append(placeholders, word)
		}
	}
	if !slices.Equal(step.Placeholders, placeholders) {
		t.Errorf("%s: the step %+v should have the placeholders %q", code, step, placeholders)
	}

	destroys := step.Action == api.ActionDeleteKept || destructiveCommand.MatchString(strings.Join(step.Command, " "))
	if destroys && step.If == "" {
		t.Errorf("%s: the step %+v is destructive, but has no condition", code, step)
	}
}

// TestSteps checks the exact steps of some alerts, above all of those whose remedy was replaced.
func TestSteps(t *testing.T) {
	silent := func(s *api.Status) { silence(s, "c") }
	connected := func(s *api.Status) { s.Nodes[2].Connected = true }
	waiting := func(s *api.Status) { s.Volumes[0].WaitingFor = 3 * time.Second }
	witnessWithNewKeys := func(s *api.Status) {
		s.Nodes[1].Role = api.RoleWitness
		s.Nodes[1].State = api.NodeNewKeys
	}
	const awkwardPath = "/it's `holdfast recover`"

	for name, tt := range map[string]struct {
		changes situation
		code    string
		want    []api.Step
	}{
		"a node that has never run and has old keys": {situation{func(s *api.Status) {
			s.NodeNamed("c").State = api.NodeOldKeys
			s.NodeNamed("c").Expires = time.Time{}
		}}, "old-keys", []api.Step{
			{Action: api.ActionRun, Command: []string{"holdfast", "node", "replace", "c"}},
		}},
		"a lost node": {situation{silent}, "node-silent", []api.Step{
			{Action: api.ActionStart, Nodes: []string{"c"}},
			{Action: api.ActionCheckNetwork, Nodes: []string{"c"}},
			{Action: api.ActionRun, Command: []string{"holdfast", "node", "replace", "c"}, If: api.IfLost},
		}},
		"a slow node": {situation{silent, connected}, "node-silent", []api.Step{
			{Action: api.ActionCheckLoad, Nodes: []string{"c"}},
			{Action: api.ActionCheckNetwork, Nodes: []string{"c"}},
		}},
		"old keys, while only a witness responds": {situation{silent, witnessWithNewKeys}, "old-keys", []api.Step{
			{Action: api.ActionStart, Nodes: []string{"c"}},
			{Action: api.ActionCheckNetwork, Nodes: []string{"a"}},
			{
				Action:  api.ActionRun,
				Command: []string{"holdfast", "node", "readmit", "a"},
				Nodes:   []string{"c"},
				If:      api.IfTrusted,
			},
		}},
		"a starved leader": {situation{waiting, using(throttled, "a")}, "requests-wait", []api.Step{
			{Action: api.ActionCheckLoad, Nodes: []string{"a"}},
			{Action: api.ActionRun, Command: []string{"holdfast", "top"}},
		}},
		"a path that needs quoting": {
			situation{usedOf(100, &api.Reclaim{Path: awkwardPath, Name: "old", Bytes: 11 << 30})},
			"size-limit",
			[]api.Step{{
				Action:  api.ActionRun,
				Command: []string{"holdfast", "snapshot", "remove", "main", awkwardPath, "old"},
				If:      api.IfWanted,
			}},
		},
	} {
		s := tt.changes.status()
		Fill(s)

		i := slices.IndexFunc(s.Alerts, func(a api.Alert) bool { return a.Code == tt.code })
		if i < 0 || !reflect.DeepEqual(s.Alerts[i].Steps, tt.want) {
			t.Errorf("%s: got %+v, want the alert %s with the steps %+v", name, s.Alerts, tt.code, tt.want)
		}
	}
}
