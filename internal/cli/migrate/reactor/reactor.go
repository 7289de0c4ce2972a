// Package reactor reads the start lists of drbd-reactor's promoter plugin, which name the services
// to start on the node where a DRBD resource is primary.
package reactor

import (
	"path/filepath"
	"regexp"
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
	s := &migrate.Setup{Manager: migrate.Manager{Stop: outage}}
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
	of := map[string]migrate.Tokens{}
	for _, x := range all {
		if len(x.key) == 4 && x.key[0] == "promoter" && x.key[1] == "resources" {
			resource := x.key[2]
			if of[resource] == nil {
				resources = append(resources, resource)
			}
			of[resource] = append(of[resource], s.Setting(nil, x.at, x.key[3], x.value))
			continue
		}
		switch t := s.Setting(nil, x.at, strings.Join(x.key, "."), x.value); {
		case t.Name == "snippets":
			t.Ask("the files in this directory are imported only if you specify them")
		case x.key[0] == "log", t.Name == "statistics-poll-interval", t.Name == "promoter.id", strings.HasPrefix(t.Name, "promoter.metadata."):
			t.Omit("it configures drbd-reactor itself")
		case x.key[0] != "promoter":
			t.Ask("only the promoter is imported; drbd-reactor can keep running without it for its other plugins")
		}
	}
	for _, resource := range resources {
		s.Groups = append(s.Groups, group(s, resource, of[resource]))
	}
	if len(s.Groups) == 0 {
		s.Ask(top, "this file defines no promoter with resources")
	}
	return s
}

const (
	dependencies = "each resource depends on the ones above it, and resources stop in reverse order"
	stopFailure  = "a resource that fails to stop is not started elsewhere unless its node is reset"
)

// ignoredSettings lists the promoter's settings that Holdfast does not need.
var ignoredSettings = map[string]string{
	"dependencies-as": dependencies, "target-as": dependencies, "stop-services-on-exit": "a node stops its groups when it shuts down",
	"on-drbd-demote-failure": stopFailure, "secondary-force": stopFailure, "sleep-before-promote-factor": "the cluster chooses the next node",
}

// group builds a group from the settings of a DRBD resource.
func group(s *migrate.Setup, resource string, settings migrate.Tokens) migrate.Group {
	// is reports whether a setting has the value other. It claims the setting only if it has that
	// value or the default.
	is := func(key, def, other string) bool {
		t := settings.Find(key)
		return t != nil && (t.Value == def || t.Value == other) && t.Use() == other
	}
	g := migrate.Group{Position: settings[0].Position, Spec: config.NewGroup(s.NewName(resource))}
	g.Ask(g.Position, "the file does not specify which nodes have %s; list the nodes that have its disks (nodes)", resource)
	drbd := migrate.Resource{Position: g.Position}
	drbd.Agent("linbit", "drbd", []migrate.Param{{Name: "drbd_resource", Value: resource}})
	g.Resources = append(g.Resources, drbd)
	shell, stays := is("runner", "systemd", "shell"), is("preferred-nodes-policy", "always", "start-only")
	if is("on-quorum-loss", "shutdown", "freeze") {
		settings.Find("on-quorum-loss").Ask("a node that loses quorum stops its groups instead of freezing them")
	}
	settings.Omit(ignoredSettings)
	for _, t := range settings {
		switch t.Name {
		case "start":
			g.Resources = append(g.Resources, entry(s, t, shell))
		case "preferred-nodes":
			if g.Spec.Prefer = append(g.Spec.Prefer, t.Use()); !stays {
				g.Spec.Failback.Policy = config.FailbackAuto
			}
		}
	}
	return g
}

// entry parses a start list entry: a unit, "ocf:PROVIDER:AGENT INSTANCE NAME=VALUE...", or a
// command.
func entry(s *migrate.Setup, t *migrate.Token, shell bool) migrate.Resource {
	r := migrate.Resource{Position: t.Position}
	words := migrate.Split(t.Use())
	var agent []string
	if len(words) > 1 {
		agent = strings.Split(words[0], ":")
	}
	switch {
	case !shell && len(words) == 1 && !strings.HasPrefix(words[0], "ocf:"):
		r.Service(strings.TrimSpace(t.Value)) // use the raw value, because mount unit names contain backslashes
	case !shell && len(agent) == 3 && agent[0] == "ocf":
		rest := s.Words(t, t.Position, words[1:])
		rest.Next() // the instance's name
		r.Agent(agent[1], agent[2], rest.Params())
	default:
		r.Spec.Exec.Start, r.Held = t.Value, true
		r.Ask("this is neither a systemd unit nor a resource agent; add the commands that stop and monitor it (stop, check)")
	}
	return r
}
