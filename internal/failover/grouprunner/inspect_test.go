package grouprunner

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

func TestInspect(t *testing.T) {
	bin := t.TempDir()
	for name, script := range map[string]string{
		"systemctl": `case "$*" in
			*gone.service) echo LoadState=not-found ;;
			*boots.service) echo LoadState=loaded; echo UnitFileState=enabled ;;
			*) echo LoadState=loaded ;;
			esac`,
		"drbdadm": `[ "$*" = "sh-dev r0" ] && echo /dev/drbd77`,
		"app":     "touch $0.ran",
	} {
		if err := os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", bin)

	const mount = "{mount: {device: /dev/drbd77, at: /srv/inspected}}"
	for _, tt := range []struct {
		name, group, nodes string
		id                 string
		status             api.FindingStatus // "" if there must be no finding with that ID
		found              string
	}{
		{
			name:   "no agent",
			group:  `resources: [{ocf: "acme:nosuch"}]`,
			id:     "ocf",
			status: api.FindingProblem,
			found:  "acme/nosuch",
		},
		{name: "another node's agent", group: `nodes: [b], resources: [{ocf: "acme:nosuch"}]`, id: "ocf"},
		{name: "no unit", group: "resources: [{systemd: gone.service}]", id: "systemd", status: api.FindingProblem},
		{
			name:   "enabled unit",
			group:  "resources: [{systemd: boots.service}]",
			id:     "systemd",
			status: api.FindingWarning,
		},
		{name: "unit", group: "resources: [{systemd: web.service}]", id: "systemd"},
		{name: "no DRBD resource", group: "resources: [{drbd: nosuch}]", id: "drbd", status: api.FindingProblem},
		{
			name:   "no device",
			group:  "resources: [" + mount + "]",
			id:     "mount",
			status: api.FindingProblem,
			found:  "/dev/drbd77",
		},
		{
			name:   "another resource's device",
			group:  "resources: [{drbd: r1}, " + mount + "]",
			id:     "mount",
			status: api.FindingProblem,
			found:  "/dev/drbd77",
		},
		{name: "device of DRBD", group: "resources: [{drbd: r0}, " + mount + "]", id: "mount", found: "/dev/drbd77"},
		{
			name:   "no program",
			group:  "resources: [{exec: {start: /nosuch/app start, stop: a, check: a}}]",
			id:     "exec",
			status: api.FindingProblem,
		},
		{
			name:  "program on the storage",
			group: "resources: [" + mount + ", {exec: {start: /srv/inspected/app, stop: a, check: a}}]",
			id:    "exec",
		},
		{
			name:  "program",
			group: "resources: [{exec: {start: " + bin + "/app, stop: a, check: " + bin + "/app}}]",
			id:    "exec",
		},
		{
			name:   "no network",
			group:  "resources: [{address: 198.51.100.7/32}]",
			id:     "address",
			status: api.FindingProblem,
		},
		{
			name:   "no interface",
			group:  "resources: [{address: 198.51.100.7/32, device: nosuch0}]",
			id:     "address",
			status: api.FindingProblem,
			found:  "nosuch0",
		},
		{name: "no watchdog", group: "resources: [{systemd: web.service}]", id: "watchdog", status: api.FindingWarning},
		{name: "shared storage", group: "storage: shared, resources: [{systemd: web.service}]", id: "watchdog"},
		{
			name:  "fenced",
			group: "resources: [{systemd: web.service}]",
			nodes: "{name: a, fence: {agent: fence_x}}",
			id:    "watchdog",
		},
		{
			name:   "no fence agent",
			group:  "resources: [{systemd: web.service}]",
			nodes:  "{name: b, fence: {agent: fence_x}}",
			id:     "fence",
			status: api.FindingProblem,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			text := "{volumes: [], nodes: [" + tt.nodes + "], groups: [{name: g, " + tt.group + "}]}"
			spec, err := config.ParseSpec("f", []byte(text))
			if err != nil {
				t.Fatal(err)
			}

			inspector := Inspector{FenceAgents: bin, Watchdog: "/dev/nosuch"}
			found := inspector.Inspect(t.Context(), &failover.Inspection{Node: "a", Spec: *spec})

			var got api.FindingStatus
			matches := func(f api.Finding) bool { return f.ID == tt.id && strings.Contains(f.Found, tt.found) }
			if i := slices.IndexFunc(found, matches); i >= 0 {
				got = found[i].Status
			}
			if got != tt.status {
				t.Errorf("status %q, want %q: %+v", got, tt.status, found)
			}
		})
	}

	if _, err := os.Stat(filepath.Join(bin, "app.ran")); err == nil {
		t.Error("the inspection ran a command of the configuration, want none run")
	}
}

func TestMountsAtBoot(t *testing.T) {
	for fstab, want := range map[string]bool{
		"/dev/drbd0 /srv/my\\040data/ ext4 defaults 0 0\n": true,
		"/dev/drbd0 /srv/my\\040data ext4 noatime,noauto":  false,
		"#/dev/drbd0 /srv/my\\040data ext4 defaults":       false,
		"\n/dev/sda1 /srv ext4 defaults":                   false,
	} {
		if got := mountsAtBoot(fstab, "/srv/my data"); got != want {
			t.Errorf("mountsAtBoot with %q: got %t, want %t", fstab, got, want)
		}
	}
}
