// Package reactor reads the start lists of drbd-reactor's promoter plugin, which name the services
// to start on the node where a DRBD resource is primary.
package reactor

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"holdfast/internal/cli/migrate"
	"holdfast/internal/cluster/config"
)

// Source reads the files in /etc/drbd-reactor.d.
type Source struct{}

// Recognizes implements migrate.Source.
func (Source) Recognizes(name string) bool { return filepath.Ext(name) == ".toml" }

var promoter = regexp.MustCompile(`(?m)^\s*\[\[\s*promoter\s*\]\]`)

// Detect reports whether text is in this format, regardless of the file name.
func Detect(text []byte) bool { return promoter.Match(text) }

const outage = "On all machines, run `systemctl disable --now drbd-reactor`, then `systemctl stop drbd-services@RESOURCE.target` for each resource. " +
	"Also remove the drop-in files that drbd-reactor added to the services: `rm /run/systemd/system/*.d/reactor*.conf; systemctl daemon-reload`."

// Read implements migrate.Source.
func (Source) Read(name string, text []byte, _ migrate.Open) *migrate.Setup {
	s := &migrate.Setup{StopInstructions: outage}
	top := migrate.Position{File: name, Line: 1}
	all, err := parse(name, text)
	if err != nil {
		if len(all) > 0 {
			top = all[len(all)-1].at
		}
		s.Ask(top, "invalid TOML after this line: %v", err)
		return s
	}
	var resources []string
	of := map[string][]setting{}
	for _, x := range all {
		switch key := strings.Join(x.key, "."); {
		case len(x.key) == 4 && x.key[0] == "promoter" && x.key[1] == "resources":
			resource := x.key[2]
			if of[resource] == nil {
				resources = append(resources, resource)
			}
			of[resource] = append(of[resource], x)
		case key == "snippets":
			s.Ask(x.at, "the files in %s are imported only if you specify them", x.value)
		case x.key[0] == "log", key == "statistics-poll-interval", key == "promoter.id":
			s.Omitted = append(s.Omitted, migrate.Omission{Name: key, Why: "it configures drbd-reactor itself"})
		default:
			s.Ask(x.at, "%s: only the promoter's start lists are imported; drbd-reactor can keep running without them for its other plugins", key)
		}
	}
	for _, resource := range resources {
		s.Groups = append(s.Groups, group(s.NewName(resource), resource, of[resource]))
	}
	if len(s.Groups) == 0 {
		s.Ask(top, "this file defines no promoter with resources")
	}
	return s
}

// group builds a group from the settings of a DRBD resource.
func group(name, resource string, settings []setting) migrate.Group {
	is := func(key, value string) bool {
		return slices.ContainsFunc(settings, func(x setting) bool { return x.key[3] == key && x.value == value })
	}
	g := migrate.Group{Position: settings[0].at, Spec: config.NewGroup(name)}
	g.Ask(g.Position, "the file does not specify which nodes have %s; list the two nodes that have its disks (nodes)", resource)
	drbd := migrate.Resource{Position: g.Position}
	drbd.Agent("linbit", "drbd", []migrate.Param{{Name: "drbd_resource", Value: resource}})
	g.Resources = append(g.Resources, drbd)
	for _, x := range settings {
		leave := func(why string) { g.Omitted = append(g.Omitted, migrate.Omission{Name: x.key[3], Why: why}) }
		switch x.key[3] {
		case "start":
			g.Resources = append(g.Resources, entry(x, is("runner", "shell")))
		case "preferred-nodes":
			g.Spec.Prefer = append(g.Spec.Prefer, x.value)
			if !is("preferred-nodes-policy", "start-only") {
				g.Spec.Failback.Policy = config.FailbackAuto
			}
		case "runner", "preferred-nodes-policy":
			// handled together with start and preferred-nodes above
		case "stop", "dependencies-as", "target-as", "stop-services-on-exit":
			leave("each resource depends on the ones above it, and resources stop in reverse order")
		case "on-drbd-demote-failure", "on-stop-failure", "secondary-force":
			leave("a resource that fails to stop is not started elsewhere unless its node is reset")
		case "sleep-before-promote-factor":
			leave("the cluster chooses the next node")
		case "on-quorum-loss":
			if x.value == "freeze" {
				g.Ask(x.at, "on-quorum-loss: a node that loses quorum stops its groups instead of freezing them")
			} else {
				leave("a node that loses quorum stops its groups")
			}
		default:
			g.Ask(x.at, "%s: no known equivalent in Holdfast", x.key[3])
		}
	}
	return g
}

// entry parses a start list entry: a unit, "ocf:PROVIDER:AGENT INSTANCE NAME=VALUE...", or a
// command.
func entry(x setting, shell bool) migrate.Resource {
	r := migrate.Resource{Position: x.at}
	words := migrate.Words(x.value)
	var agent []string
	if len(words) > 1 {
		agent = strings.Split(words[0], ":")
	}
	switch {
	case !shell && len(words) == 1 && !strings.HasPrefix(words[0], "ocf:"):
		r.Service(strings.TrimSpace(x.value)) // use the raw value, because mount unit names contain backslashes
	case !shell && len(agent) == 3 && agent[0] == "ocf" && len(migrate.Params(words[2:])) == len(words[2:]):
		r.Agent(agent[1], agent[2], migrate.Params(words[2:]))
	default:
		r.Spec.Exec.Start, r.Held = x.value, true
		r.Ask("this is neither a systemd unit nor a resource agent; add the commands that stop and monitor it (stop, check)")
	}
	return r
}
