package config

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/goccy/go-yaml"
	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"holdfast/examples"
	"holdfast/test/tier"
)

const header = "# Cluster configuration. Edit it, review the changes with `holdfast config diff -f FILE`, " +
	"then run `holdfast config apply -f FILE`.\n"

func TestYAML(t *testing.T) {
	want := header + `cluster: holdfast

nodes:
  - name: a
    zone: rack1
  - name: b
    zone: rack2
  - name: c
    zone: rack3

volumes:
  - name: main
    address:
      kind: ip
      ip: 10.94.0.100/24
      device: eth0
    node_port: 12049
    size: 500GiB
    prefer: [a, b]
    exports:
      - path: /data
        clients:
          - {match: 10.94.0.0/24, options: [rw, no_root_squash]}
          - {match: "*.example.com", options: [rw]}
          - {match: "*", options: [ro, all_squash]}
`
	if diff := cmp.Diff(want, string(mustParseSpec(t, examples.Cluster).YAML())); diff != "" {
		t.Errorf("the example as YAML (-want +got):\n%s", diff)
	}

	if got := string(new(Spec).YAML()); got != header+"volumes: []\n" {
		t.Errorf("an empty specification is %q, want the header and `volumes: []`", got)
	}
}

// pick returns one of the values.
func pick[T any](r *rand.Rand, values ...T) T { return values[r.IntN(len(values))] }

// randomSpec returns a valid, complete specification.
func randomSpec(rng *rand.Rand) *Spec {
	spec := &Spec{Cluster: pick(rng, "", "office", "true", "12"), Volumes: []VolumeSpec{}}

	var nodes []string
	for i := range rng.IntN(5) {
		nodes = append(nodes, randomName(rng, i))
		spec.Nodes = append(spec.Nodes, NodeSpec{Name: nodes[i], Zone: pick(rng, "", "rack1", "off", "0")})
	}

	for i := range rng.IntN(4) {
		spec.Volumes = append(spec.Volumes, randomVolume(rng, i, nodes))
	}
	for i := range rng.IntN(3) {
		spec.Groups = append(spec.Groups, randomGroup(rng, i, nodes))
	}
	return spec
}

// randomName returns a name that ends in index. Some of the names look like numbers to YAML.
func randomName(rng *rand.Rand, index int) string {
	return pick(rng, "n", "true", "null", "x.y-z", "007", "1e5", "0x1F", "_", "1.10", "No", "v") + fmt.Sprint(index)
}

// randomVolume returns a volume whose name, addresses and ports are unique to index.
func randomVolume(rng *rand.Rand, index int, nodes []string) VolumeSpec {
	volume := NewVolume(randomName(rng, index))
	volume.Copies = pick(rng, validCopyCounts...)
	if volume.Copies <= len(nodes) && rng.IntN(2) == 0 {
		volume.Nodes = nodes[:volume.Copies]
		volume.Prefer = nodes[:rng.IntN(volume.Copies+1)]
	} else {
		volume.Prefer = nodes[:rng.IntN(len(nodes)+1)]
	}

	if len(volume.Prefer) > 0 {
		volume.Failback.Policy = pick(rng, FailbackAuto, FailbackManual)
	}
	volume.Failback.After = pick(rng, volume.Failback.After, 1, Duration(3600e9), Duration(90e9))

	setRandomAddress(rng, index, &volume)
	volume.NodePort = pick(rng, 0, uint16(5000+index))
	volume.Size = pick[Size](rng, 0, 1<<20, 1<<20+1, 3<<40)
	volume.Reserve = pick(rng, volume.Reserve, MinReserve, MinReserve+12345)
	for i := range rng.IntN(3) {
		volume.Exports = append(volume.Exports, randomExport(rng, i))
	}

	volume.Complete()
	return volume
}

// setRandomAddress gives a volume either a fixed address or up to three floating ones.
func setRandomAddress(rng *rand.Rand, index int, volume *VolumeSpec) {
	ip := pick(rng, fmt.Sprintf("10.0.0.%d/8", index+1), fmt.Sprintf("fd00::%d/64", index+1))
	prefix := netip.MustParsePrefix(ip)
	if rng.IntN(3) == 0 {
		volume.Address.Kind = AddressListen
		volume.Listen = netip.AddrPortFrom(prefix.Addr(), uint16(3000+index)).String()
		return
	}

	volume.Address = Address{
		Kind:     AddressIP,
		IP:       Prefix(prefix),
		Device:   pick(rng, "", "eth0", "null", "br-é", `a"b\`, "vlan:3"),
		Lifetime: pick(rng, volume.Address.Lifetime, Duration(1500e6)),
	}
	for i := range rng.IntN(3) {
		more := pick(rng, fmt.Sprintf("10.%d.0.%d/16", i+1, index+1), fmt.Sprintf("fd00:%d::%d/64", i+1, index+1))
		extra := ExtraAddress{IP: Prefix(netip.MustParsePrefix(more)), Device: pick(rng, "", "eth1", "null", `a"b\`)}
		volume.Address.Also = append(volume.Address.Also, extra)
	}
	volume.Listen = pick(rng, "", fmt.Sprintf("[::]:%d", 4000+index))
}

// randomExport returns an export whose path ends in index, and may need quoting.
func randomExport(rng *rand.Rand, index int) Export {
	name := pick(rng, "data", "sp ace", `quo"te`, "back\\slash", "#hash", "ünï", "a: b", "日本/x", "'", "{", "-")
	export := NewExport(fmt.Sprintf("/%s%d", name, index))
	export.Owner = pick[uint32](rng, 0, 1<<32-1)
	export.Group = pick[uint32](rng, 0, 7)
	export.Mode = pick[Mode](rng, export.Mode, 0, 0o7777)

	for range 1 + rng.IntN(2) {
		client := Client{
			Match:   pick(rng, "*", "10.0.0.0/8", "fd00::/8", "10.0.0.1", "*.example.com", "host", "1h"),
			Options: pick(rng, nil, []string{"rw"}, []string{"ro", "anonuid=5", "sec=none"}),
		}
		if HiddenBy(export.Clients, client) < 0 {
			export.Clients = append(export.Clients, client)
		}
	}
	return export
}

// randomGroup returns a failover group whose name and addresses are unique to index.
func randomGroup(rng *rand.Rand, index int, nodes []string) GroupSpec {
	group := NewGroup("g" + randomName(rng, index))
	group.Nodes = nodes
	group.Stopped = rng.IntN(2) == 0
	group.Storage = pick(rng, StorageExclusive, StorageShared)

	for i := range 1 + rng.IntN(4) {
		resource := pick(rng,
			GroupResource{
				OCF:  "heartbeat:Filesystem",
				With: []string{pick(rng, "device=/dev/sdb1", `options=a "b",c`, "x=")},
			},
			GroupResource{Systemd: pick(rng, "minio.service", "true.service", `a\x2db.mount`)},
			GroupResource{Exec: ExecResource{Start: "a: b\n#", Stop: "null", Check: "{"}},
			GroupResource{
				Mount: MountResource{
					Device:  "UUID=1",
					At:      pick(rng, "/srv/files", "/a b"),
					Type:    pick(rng, "", "ext4"),
					Options: pick(rng, "", "ro,noatime"),
				},
			},
			GroupResource{LVM: pick(rng, "data", "null")},
			GroupResource{Address: Prefix(netip.MustParsePrefix(fmt.Sprintf("10.9.%d.%d/16", index, i+1)))})
		resource.Every = pick(rng, 0, Duration(30e9))
		resource.Timeout = pick(rng, 0, Duration(90e9))
		group.Resources = append(group.Resources, resource)
	}
	return group
}

// TestYAMLProperty checks that every valid specification survives a round trip through JSON and
// YAML, with both our parser and another one, and has no diff against itself.
func TestYAMLProperty(t *testing.T) {
	for seed := range tier.Size[uint64](200, 2000) {
		spec := randomSpec(rand.New(rand.NewPCG(seed, 1)))
		if err := spec.Validate(); err != nil {
			t.Fatalf("seed %d: %v\n%s", seed, err, spec.YAML())
		}

		text := spec.YAML()
		parsed, err := ParseSpec("spec.yaml", text)
		if err != nil {
			t.Fatalf("seed %d: %v\n%s", seed, err, text)
		}
		if diff := cmp.Diff(spec, parsed, samePrefix, cmpopts.EquateEmpty()); diff != "" {
			t.Fatalf("seed %d: after YAML (-want +got): %s\n%s", seed, diff, text)
		}
		if again := parsed.YAML(); string(again) != string(text) {
			t.Fatalf("seed %d: written again, got\n%s\nwant\n%s", seed, again, text)
		}
		if changes := Diff(spec, parsed); len(changes) > 0 {
			t.Fatalf("seed %d: after YAML, got the changes %v, want none", seed, changes)
		}

		encoded, err := json.Marshal(spec)
		if err != nil {
			t.Fatal(err)
		}
		var decoded Spec
		if err := json.Unmarshal(encoded, &decoded); err != nil {
			t.Fatalf("seed %d: %v\n%s", seed, err, encoded)
		}
		if diff := cmp.Diff(spec, &decoded, samePrefix, cmpopts.EquateEmpty()); diff != "" {
			t.Fatalf("seed %d: after JSON (-want +got): %s\n%s", seed, diff, encoded)
		}

		checkForeign(t, spec, text)
	}
}

// checkForeign checks that another YAML parser also reads names and paths as strings.
func checkForeign(t *testing.T, spec *Spec, text []byte) {
	t.Helper()
	var foreign struct {
		Volumes []struct {
			Name    any
			Exports []struct{ Path any }
		}
	}
	if err := yaml.Unmarshal(text, &foreign); err != nil {
		t.Fatalf("%v\n%s", err, text)
	}

	for i, v := range spec.Volumes {
		if got := foreign.Volumes[i].Name; got != any(v.Name) {
			t.Fatalf("a name is read as %v (%T), want the string %q", got, got, v.Name)
		}
		for j, e := range v.Exports {
			if got := foreign.Volumes[i].Exports[j].Path; got != any(e.Path) {
				t.Fatalf("a path is read as %v, want the string %q", got, e.Path)
			}
		}
	}
}

// addFiles adds every invalid file in a directory to the corpus.
func addFiles(f *testing.F, dir string) {
	files, _ := filepath.Glob(filepath.Join(dir, "*.yaml"))
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(string(text))
	}
}

// FuzzParseSpec checks that no file makes the parser panic, that errors have messages, and that
// accepted input survives a round trip through YAML and JSON.
func FuzzParseSpec(f *testing.F) {
	f.Add(examples.Cluster)
	f.Add(minimalSpec)
	addFiles(f, "testdata/spec")

	f.Fuzz(func(t *testing.T, text string) {
		if len(text) > 1<<14 {
			return
		}

		spec, err := ParseSpec("fuzz.yaml", []byte(text))
		if err != nil {
			var errs Errors
			if spec != nil || !errors.As(err, &errs) || len(errs) == 0 || err.Error() == "" {
				t.Errorf("got %v and %T %q, want nil and Errors with a message", spec, err, err)
			}
			return
		}
		if err := spec.Validate(); err != nil {
			t.Fatalf("%v\n%s", err, spec.YAML())
		}

		again, err := ParseSpec("again.yaml", spec.YAML())
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(spec, again, samePrefix, cmpopts.EquateEmpty()); diff != "" {
			t.Fatalf("after YAML (-want +got):\n%s", diff)
		}

		encoded, err := json.Marshal(spec)
		if err != nil {
			t.Fatal(err)
		}
		if again, err = ParseSpec("again.json", encoded); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(spec, again, samePrefix, cmpopts.EquateEmpty()); diff != "" {
			t.Fatalf("after JSON (-want +got):\n%s", diff)
		}

		for i := range spec.Volumes {
			if _, err := spec.Volumes[i].Table(); err != nil || !spec.Volumes[i].MountAddr().IsValid() {
				t.Errorf("got the error %v and the address %v, want a table and a valid address",
					err, spec.Volumes[i].MountAddr())
			}
		}
	})
}
