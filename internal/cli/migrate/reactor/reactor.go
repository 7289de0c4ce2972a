// Package reactor reads the lists of drbd-reactor's promoter: what is started where a DRBD resource
// is primary.
package reactor

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"holdfast/internal/cli/migrate"
	"holdfast/internal/cluster/config"
)

// Source reads the files of /etc/drbd-reactor.d.
type Source struct{}

// Knows implements migrate.Source.
func (Source) Knows(name string) bool { return filepath.Ext(name) == ".toml" }

var promoter = regexp.MustCompile(`(?m)^\s*\[\[\s*promoter\s*\]\]`)

// Wrote reports whether a text is of this kind, whatever its file is called.
func Wrote(text []byte) bool { return promoter.Match(text) }

const outage = "on all machines, first `systemctl disable --now drbd-reactor`, then `systemctl stop drbd-services@RESOURCE.target` for each resource. " +
	"What it has added to the services has to go, too: `rm /run/systemd/system/*.d/reactor*.conf; systemctl daemon-reload`."

// Read implements migrate.Source.
func (Source) Read(name string, text []byte, _ migrate.Open) *migrate.Setup {
	s := &migrate.Setup{Outage: outage}
	top := migrate.Place{File: name, Line: 1}
	all, err := parse(name, text)
	if err != nil {
		if len(all) > 0 {
			top = all[len(all)-1].at
		}
		s.Ask(top, "what comes after this is no TOML: %v", err)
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
			s.Ask(x.at, "the files in %s are read only if you name them", x.value)
		case x.key[0] == "log", key == "statistics-poll-interval", key == "promoter.id":
			s.LeftOut = append(s.LeftOut, migrate.Word{Name: key, Why: "a setting of drbd-reactor itself"})
		default:
			s.Ask(x.at, "%s: only the promoter's lists are read; drbd-reactor can go on without them for the rest", key)
		}
	}
	for _, resource := range resources {
		s.Groups = append(s.Groups, group(s.NewName(resource), resource, of[resource]))
	}
	if len(s.Groups) == 0 {
		s.Ask(top, "there is no promoter with resources here")
	}
	return s
}

// group makes one of the settings of a DRBD resource.
func group(name, resource string, settings []setting) migrate.Group {
	is := func(key, value string) bool {
		return slices.ContainsFunc(settings, func(x setting) bool { return x.key[3] == key && x.value == value })
	}
	g := migrate.Group{Place: settings[0].at, Spec: config.NewGroup(name)}
	g.Ask(g.Place, "the file does not say which machines have %s: name the two with its disks (nodes)", resource)
	drbd := migrate.Resource{Place: g.Place}
	drbd.Agent("linbit", "drbd", []migrate.Param{{Name: "drbd_resource", Value: resource}})
	g.Resources = append(g.Resources, drbd)
	for _, x := range settings {
		leave := func(why string) { g.LeftOut = append(g.LeftOut, migrate.Word{Name: x.key[3], Why: why}) }
		switch x.key[3] {
		case "start":
			g.Resources = append(g.Resources, entry(x, is("runner", "shell")))
		case "preferred-nodes":
			g.Spec.Prefer = append(g.Spec.Prefer, x.value)
			if !is("preferred-nodes-policy", "start-only") {
				g.Spec.Failback.Policy = config.FailbackAuto
			}
		case "runner", "preferred-nodes-policy":
			// see above
		case "stop", "dependencies-as", "target-as", "stop-services-on-exit":
			leave("each resource needs those above it, and they stop from the bottom")
		case "on-drbd-demote-failure", "on-stop-failure", "secondary-force":
			leave("what cannot be stopped starts nowhere else, unless its machine is reset")
		case "sleep-before-promote-factor":
			leave("the cluster decides which node is next")
		case "on-quorum-loss":
			if x.value == "freeze" {
				g.Ask(x.at, "on-quorum-loss: a machine that is cut off stops its groups, and does not freeze them")
			} else {
				leave("a machine that is cut off stops its groups")
			}
		default:
			g.Ask(x.at, "%s: it is not known what would do this here", x.key[3])
		}
	}
	return g
}

// entry reads one of a list: a unit, "ocf:PROVIDER:AGENT INSTANCE NAME=VALUE...", or a command.
func entry(x setting, shell bool) migrate.Resource {
	r := migrate.Resource{Place: x.at}
	words := migrate.Words(x.value)
	var agent []string
	if len(words) > 1 {
		agent = strings.Split(words[0], ":")
	}
	switch {
	case !shell && len(words) == 1 && !strings.HasPrefix(words[0], "ocf:"):
		r.Service(strings.TrimSpace(x.value)) // names of mount units have backslashes
	case !shell && len(agent) == 3 && agent[0] == "ocf" && len(migrate.Params(words[2:])) == len(words[2:]):
		r.Agent(agent[1], agent[2], migrate.Params(words[2:]))
	default:
		r.Is.Exec.Start, r.Held = x.value, true
		r.Ask("this is neither a unit nor an agent: add the commands that stop and check it (stop, check)")
	}
	return r
}
