package config

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/examples"
)

func TestDiff(t *testing.T) {
	old := examples.Cluster
	for name, tt := range map[string]struct {
		replace []string // old and new strings to replace in the new specification
		append  string   // text to append to the new specification
		want    string   // in Render's format
	}{
		"nothing":  {},
		"no names": {replace: []string{"cluster: holdfast", "", "- {name: c, zone: rack3}", ""}},
		"zones": {
			replace: []string{"{name: a, zone: rack1}", "{name: a}", "rack2", "rack4", "{name: c", "{name: d"},
			want:    "- nodes[a].zone: rack1\n~ nodes[b].zone: rack2 -> rack4\n+ nodes[d].zone: rack3\n",
		},
		"address": {
			replace: []string{"ip: 10.94.0.100/24", "ip: 10.94.0.200/24", "listen: 10.94.0.100:2049", ""},
			want: "~ volumes[main].address.ip: 10.94.0.100/24 -> 10.94.0.200/24\n" +
				"  ! clients must mount the new address\n" +
				"~ volumes[main].listen: 10.94.0.100:2049 -> 10.94.0.200:2049\n" +
				"  ! clients must mount the new address\n",
		},
		"listening elsewhere at the same address": {
			replace: []string{"listen: 10.94.0.100:2049", "listen: 0.0.0.0:2049"},
			want:    "~ volumes[main].listen: 10.94.0.100:2049 -> 0.0.0.0:2049\n",
		},
		"kind": {
			replace: []string{
				"kind: ip\n", "kind: listen\n", "ip: 10.94.0.100/24\n", "\n", "device: eth0 ", "", "lifetime: 3s ", "",
			},
			want: "~ volumes[main].address.kind: ip -> listen\n- volumes[main].address.ip: 10.94.0.100/24\n" +
				"- volumes[main].address.device: eth0\n",
		},
		"copies": {
			replace: []string{"copies: 3", "copies: 2"},
			want:    "~ volumes[main].copies: 3 -> 2\n  ! the volume will tolerate fewer failures\n",
		},
		"one copy": {
			replace: []string{"copies: 3", "nodes: [b] ", "[a, b]", "[b]"},
			want: "~ volumes[main].copies: 3 -> 1\n  ! a single node failure will make the volume unavailable, " +
				"and a single disk failure will lose its data\n" +
				"+ volumes[main].nodes: b\n~ volumes[main].prefer: a, b -> b\n",
		},
		"more copies": {replace: []string{"copies: 3", "copies: 5"}, want: "~ volumes[main].copies: 3 -> 5\n"},
		"small things": {
			replace: []string{
				"eth0", "eth1", "lifetime: 3s", "lifetime: 5s", "policy: manual", "policy: auto", "after: 5m",
				"after: 1h", "uid: 0", "uid: 7", "gid: 0", "gid: 8", `"0755"`, `"0700"`,
			},
			want: "~ volumes[main].address.device: eth0 -> eth1\n" +
				"~ volumes[main].address.lifetime: 3s -> 5s\n" +
				"~ volumes[main].failback.policy: manual -> auto\n" +
				"~ volumes[main].failback.after: 5m -> 1h\n" +
				"~ volumes[main].exports[/data].uid: 0 -> 7\n" +
				"  ! the directory already exists and keeps its owner; to change that, run " +
				"`chown 7` as root on a client that has no_root_squash\n" +
				"~ volumes[main].exports[/data].gid: 0 -> 8\n" +
				"  ! the directory already exists and keeps its Unix group; to change that, run " +
				"`chgrp 8` as root on a client that has no_root_squash\n" +
				"~ volumes[main].exports[/data].mode: 0755 -> 0700\n" +
				"  ! the directory already exists and keeps its mode; to change that, run " +
				"`chmod 0700` as root on a client that has no_root_squash\n",
		},
		"sizes": {
			replace: []string{"500GiB", "400GiB", "reserve: 1GiB", "reserve: 2GiB"},
			want: "~ volumes[main].size: 500GiB -> 400GiB\n  ! writes will fail if the volume holds more than this\n" +
				"~ volumes[main].reserve: 1GiB -> 2GiB\n" +
				"  ! writes will fail while a node has less free space than this\n",
		},
		"no limits": {
			replace: []string{"500GiB", "0", "reserve: 1GiB", "reserve: 64MiB", "node_port: 12049", "node_port: 0"},
			want: "- volumes[main].node_port: 12049\n  ! clients that mounted a node's own address will lose access\n" +
				"- volumes[main].size: 500GiB\n~ volumes[main].reserve: 1GiB -> 64MiB\n",
		},
		"clients": {
			replace: []string{"[rw, no_root_squash]", "[rw]"},
			want: "~ volumes[main].exports[/data].clients: 10.94.0.0/24(rw,no_root_squash), *.example.com(rw), " +
				"*(ro,all_squash) -> " +
				"10.94.0.0/24(rw), *.example.com(rw), *(ro,all_squash)\n" +
				"  ! clients will lose the access granted by 10.94.0.0/24(rw,no_root_squash)\n",
		},
		"clients that may more": {
			replace: []string{
				"[rw, no_root_squash]", "[rw, no_root_squash, sync]", "options: [rw]", "options: [rw, no_root_squash]",
			},
			want: "~ volumes[main].exports[/data].clients: 10.94.0.0/24(rw,no_root_squash), *.example.com(rw), " +
				"*(ro,all_squash) -> " +
				"10.94.0.0/24(rw,no_root_squash,sync), *.example.com(rw,no_root_squash), *(ro,all_squash)\n",
		},
		"more clients": {
			replace: []string{
				`          - {match: "*", options`, "          - {match: host}\n          - {match: \"*\", options",
			},
			want: "~ volumes[main].exports[/data].clients: 10.94.0.0/24(rw,no_root_squash), *.example.com(rw), " +
				"*(ro,all_squash) -> " +
				"10.94.0.0/24(rw,no_root_squash), *.example.com(rw), host, *(ro,all_squash)\n",
		},
		"exports": {
			replace: []string{"path: /data", "path: /other"},
			want: "- volumes[main].exports[/data]: 10.94.0.0/24(rw,no_root_squash), *.example.com(rw), " +
				"*(ro,all_squash)\n  ! clients will lose access; the files remain in the volume\n" +
				"+ volumes[main].exports[/other]: 10.94.0.0/24(rw,no_root_squash), *.example.com(rw), " +
				"*(ro,all_squash)\n",
		},
		"volumes": {
			replace: []string{"name: main", "name: renamed"},
			append: "\n  - name: another\n    copies: 1\n    address: {kind: ip, ip: 10.94.0.102/24}\n" +
				"    exports: []\n",
			want: "+ volumes[another]: 10.94.0.102:2049, 1 copy, 0 exports\n" +
				"- volumes[main]: 10.94.0.100:2049, 3 copies, 1 export\n  ! the volume's data will be deleted\n" +
				"+ volumes[renamed]: 10.94.0.100:2049, 3 copies, 1 export\n" +
				"+ volumes[renamed].exports[/data]: 10.94.0.0/24(rw,no_root_squash), *.example.com(rw), " +
				"*(ro,all_squash)\n",
		},
	} {
		t.Run(name, func(t *testing.T) {
			text := old
			for i := 0; i < len(tt.replace); i += 2 {
				if !strings.Contains(text, tt.replace[i]) {
					t.Fatalf("the example has no %q", tt.replace[i])
				}
				text = strings.Replace(text, tt.replace[i], tt.replace[i+1], 1)
			}

			changes := Diff(mustParseSpec(t, old), mustParseSpec(t, text+tt.append))
			if diff := cmp.Diff(tt.want, Render(changes)); diff != "" {
				t.Errorf("the changes (-want +got):\n%s", diff)
			}
		})
	}
}

func TestChangeString(t *testing.T) {
	for want, c := range map[string]Change{
		"+ volumes[v].exports[/a]": {Op: OpAdd, Key: "volumes[v].exports[/a]"},
		"~ cluster: a -> b":        {Op: OpChange, Key: "cluster", Old: "a", New: "b"},
		"- volumes[v]: 1 export (its data is deleted)": {
			Op:     OpRemove,
			Key:    "volumes[v]",
			Old:    "1 export",
			Danger: "its data is deleted",
		},
	} {
		if got := c.String(); got != want {
			t.Errorf("%#v is written %q, want %q", c, got, want)
		}
	}
}

// TestDiffProperty checks that Diff reports a change exactly when the specifications differ,
// regardless of the order of their lists.
func TestDiffProperty(t *testing.T) {
	for seed := range uint64(500) {
		r := rand.New(rand.NewPCG(seed, 2))
		s, other := randomSpec(r), randomSpec(r)
		shuffled := *s
		shuffled.Volumes = slices.Clone(s.Volumes)
		slices.Reverse(shuffled.Nodes)
		slices.Reverse(shuffled.Volumes)
		for i := range shuffled.Volumes {
			shuffled.Volumes[i].Exports = slices.Clone(shuffled.Volumes[i].Exports)
			slices.Reverse(shuffled.Volumes[i].Exports)
		}

		if changes := Diff(s, &shuffled); len(changes) > 0 {
			t.Fatalf("seed %d: reordering gives the changes %v, want none", seed, changes)
		}
		if diff := cmp.Diff(Diff(s, other), Diff(&shuffled, other)); diff != "" {
			t.Fatalf("seed %d: the changes depend on the order (-original +reordered): %s", seed, diff)
		}

		for i := range s.Volumes {
			for j := range other.Volumes {
				a, b := s.Volumes[i], other.Volumes[j]
				a.Name = "v"
				b.Name = "v"

				// Two export lists may differ only in their order.
				byPath := func(x, y Export) int { return strings.Compare(x.Path, y.Path) }
				a.Exports = slices.SortedFunc(slices.Values(a.Exports), byPath)
				b.Exports = slices.SortedFunc(slices.Values(b.Exports), byPath)

				one := &Spec{Volumes: []VolumeSpec{a}}
				two := &Spec{Volumes: []VolumeSpec{b}}
				if same := string(one.YAML()) == string(two.YAML()); same != (len(Diff(one, two)) == 0) {
					t.Fatalf("seed %d: got the changes %v, want some exactly if these differ:\n%s\n%s",
						seed, Diff(one, two), one.YAML(), two.YAML())
				}
			}
		}
	}
}
