package alert

import (
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/base/shell"
)

// remedy is a sentence, or a part of one, together with the steps that it asks for. Each phrase is
// declared along with its step, and a command is quoted from its words, so that the two agree.
// Steps are never derived from text, which contains names and paths that users choose.
type remedy struct {
	text  string
	steps []api.Step
}

// join makes one remedy of several phrases, which bring their own spaces and punctuation.
func join(phrases ...remedy) remedy {
	var whole remedy
	for _, phrase := range phrases {
		whole.text += phrase.text
		whole.steps = append(whole.steps, phrase.steps...)
	}
	return whole
}

// after is like join, for a sentence that ends with what has to be done first.
func (r remedy) after(first remedy) remedy {
	return remedy{text: r.text + first.text, steps: slices.Concat(first.steps, r.steps)}
}

// when restricts all steps of a remedy to a condition.
func (r remedy) when(condition api.Condition) remedy {
	r.steps = slices.Clone(r.steps)
	for i := range r.steps {
		r.steps[i].If = condition
	}
	return r
}

// prose returns a phrase that asks for nothing.
func prose(text string) remedy { return remedy{text: text} }

// ask returns a phrase that asks for an action on the named nodes.
func ask(action api.Action, text string, nodes ...string) remedy {
	step := api.Step{Action: action, Nodes: knownNames(nodes)}
	return remedy{text: text, steps: []api.Step{step}}
}

// knownNames returns a copy of names without repetitions, and without the empty name, which stands
// for a missing leader or for a fault that has no node.
func knownNames(names []string) []string {
	var known []string
	for _, name := range names {
		if name != "" && !slices.Contains(known, name) {
			known = append(known, name)
		}
	}
	return known
}

// start has no step if there is no node to start, as can happen in "start any node that is down".
func start(text string, nodes ...string) remedy {
	if len(nodes) == 0 {
		return prose(text)
	}
	return ask(api.ActionStart, text, nodes...)
}

func stop(text string, nodes ...string) remedy      { return ask(api.ActionStop, text, nodes...) }
func checkDisk(text string, nodes ...string) remedy { return ask(api.ActionCheckDisk, text, nodes...) }
func checkLoad(text string, nodes ...string) remedy { return ask(api.ActionCheckLoad, text, nodes...) }
func freeSpace(text string, nodes ...string) remedy { return ask(api.ActionFreeSpace, text, nodes...) }
func setClock(text string, nodes ...string) remedy  { return ask(api.ActionSetClock, text, nodes...) }
func query(text string, nodes ...string) remedy     { return ask(api.ActionQuery, text, nodes...) }
func other(text string, nodes ...string) remedy     { return ask(api.ActionOther, text, nodes...) }
func wait(text string) remedy                       { return ask(api.ActionWait, text) }

// checkNetwork asks to repair the links between the nodes, or all links of a single node.
func checkNetwork(text string, nodes ...string) remedy {
	return ask(api.ActionCheckNetwork, text, nodes...)
}

// checkNetworkOfEach asks to repair all links of each node, not only those between the nodes.
func checkNetworkOfEach(text string, nodes []string) remedy {
	whole := prose(text)
	for _, node := range nodes {
		whole = join(whole, checkNetwork("" /* text */, node))
	}
	return whole
}

// run returns a phrase that consists of lead and the quoted command.
func run(lead string, c command) remedy {
	return remedy{text: lead + c.quoted(), steps: []api.Step{api.Step(c)}}
}

// command is a step that runs a program.
type command api.Step

// program returns the command that consists of the given words.
func program(words ...string) command {
	return command{Action: api.ActionRun, Command: words}
}

// holdfast returns a command of this product. TestAdviceParses in package cli looks for its calls,
// and checks their arguments against the command line's syntax.
func holdfast(words ...string) command {
	return program("holdfast").with(words...)
}

// with appends words to a command.
func (c command) with(words ...string) command {
	c.Command = slices.Concat(c.Command, words)
	return c
}

// fillIn marks words of a command that the administrator must replace.
func (c command) fillIn(placeholders ...string) command {
	c.Placeholders = slices.Concat(c.Placeholders, placeholders)
	return c
}

// on names the nodes on which a command must run.
func (c command) on(nodes ...string) command {
	c.Nodes = knownNames(nodes)
	return c
}

// quoted returns a command as it appears in a sentence, ready to be copied into a shell.
func (c command) quoted() string {
	var words []string
	for _, word := range c.Command {
		words = append(words, shell.Quote(word))
	}
	return "`" + strings.Join(words, " ") + "`"
}
