package config

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"holdfast/examples"
	"holdfast/internal/wire/exportfs"
)

var update = flag.Bool("update", false, "rewrite the golden files of testdata")

// compareErrors compares the errors for each *.yaml file in a directory with the golden file next
// to it.
func compareErrors(t *testing.T, dir string, least int, parse func(file string, text []byte) error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.yaml"))
	if err != nil || len(files) < least {
		t.Fatalf("%s has %d files (error %v), want at least %d", dir, len(files), err, least)
	}

	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}

			err = parse(filepath.Base(file), text)
			var errs Errors
			if !errors.As(err, &errs) {
				t.Fatalf("want Errors, got %v", err)
			}

			golden := strings.TrimSuffix(file, ".yaml") + ".golden"
			got := err.Error() + "\n"
			if *update {
				if err := os.WriteFile(golden, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
			}

			want, err := os.ReadFile(golden)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(string(want), got); diff != "" {
				t.Errorf("the errors (-want +got):\n%s", diff)
			}
		})
	}
}

func TestInvalidSpecs(t *testing.T) {
	compareErrors(t, "testdata/spec", 40, func(file string, text []byte) error {
		_, err := ParseSpec(file, text)
		return err
	})
}

func mustParseSpec(t *testing.T, text string) *Spec {
	t.Helper()
	s, err := ParseSpec("spec.yaml", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// samePrefix lets cmp compare Prefix values, whose fields are unexported.
var samePrefix = cmp.Options{
	cmp.Comparer(func(a, b Prefix) bool { return a == b }), cmp.Comparer(func(a, b Network) bool { return a == b }),
}

func TestExampleSpec(t *testing.T) {
	spec := mustParseSpec(t, examples.Cluster)

	v := NewVolume("main")
	e := NewExport("/data")
	e.Clients = []Client{
		{Match: "10.94.0.0/24", Options: []string{"rw", "no_root_squash"}},
		{Match: "*.example.com", Options: []string{"rw"}},
		{Match: "*", Options: []string{"ro", "all_squash"}},
	}
	v.Listen = "10.94.0.100:2049"
	v.NodePort = 12049
	v.Size = 500 << 30
	v.Prefer = []string{"a", "b"}
	v.Exports = []Export{e}
	v.Address.Kind = AddressIP
	v.Address.IP = Prefix(netip.MustParsePrefix("10.94.0.100/24"))
	v.Address.Device = "eth0"

	want := &Spec{
		Cluster: "holdfast",
		Nodes:   []NodeSpec{{Name: "a", Zone: "rack1"}, {Name: "b", Zone: "rack2"}, {Name: "c", Zone: "rack3"}},
		Volumes: []VolumeSpec{v},
	}
	if diff := cmp.Diff(want, spec, samePrefix); diff != "" {
		t.Errorf("the example (-want +got):\n%s", diff)
	}

	table, err := spec.Volume("main").Table()
	if err != nil {
		t.Fatal(err)
	}
	var entries []string
	for _, c := range table[0].Clients {
		entries = append(entries, c.String())
	}
	wantEntries := []string{"10.94.0.0/24(rw,no_root_squash)", "*.example.com(rw,root_squash)", "*(ro,all_squash)"}
	if diff := cmp.Diff(wantEntries, entries); diff != "" || table[0].Path != "/data" || table[0].Mode != 0o755 {
		t.Errorf("got the table %+v, want /data with mode 0755; its clients (-want +got):\n%s", table, diff)
	}

	if got := spec.Volumes[0].MountAddr(); got != netip.MustParseAddrPort("10.94.0.100:2049") {
		t.Errorf("clients mount %v, want 10.94.0.100:2049", got)
	}
	if spec.Volume("none") != nil {
		t.Error("a volume that is not there was found")
	}
}

const minimalSpec = `
volumes:
  - name: v
    address: {kind: listen}
    listen: 127.0.0.1:2050
    exports: [{path: /, clients: [{match: "*"}]}]
  - name: w
    nodes: [a]
    address: {kind: ip, ip: "fd00::1/64"}
    node_port: 2049
    exports: []
    reserve: 64MiB
`

func TestSpecDefaults(t *testing.T) {
	s := mustParseSpec(t, minimalSpec)

	v := NewVolume("v")
	v.Address.Kind = AddressListen
	v.Listen = "127.0.0.1:2050"
	v.Exports = []Export{NewExport("/")}
	v.Exports[0].Clients = []Client{{Match: "*"}}
	v.Complete()

	w := NewVolume("w")
	w.Nodes = []string{"a"}
	w.Copies = 1
	w.Reserve = MinReserve
	w.NodePort = 2049
	w.Address.Kind = AddressIP
	w.Address.IP = Prefix(netip.MustParsePrefix("fd00::1/64"))
	w.Listen = "[fd00::1]:2049"

	if diff := cmp.Diff(&Spec{Volumes: []VolumeSpec{v, w}}, s, samePrefix); diff != "" {
		t.Errorf("the defaults (-want +got):\n%s", diff)
	}
	if err := s.Validate(); err != nil {
		t.Error(err)
	}
}

// TestJSON checks that the API's output is accepted as input, since YAML is a superset of JSON.
func TestJSON(t *testing.T) {
	for _, text := range []string{examples.Cluster, minimalSpec, "volumes: []"} {
		s := mustParseSpec(t, text)
		encoded, err := json.Marshal(s)
		if err != nil {
			t.Fatal(err)
		}

		var decoded Spec
		if err := json.Unmarshal(encoded, &decoded); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(s, &decoded, samePrefix); diff != "" {
			t.Errorf("decoded as JSON (-want +got):\n%s", diff)
		}
		if diff := cmp.Diff(s, mustParseSpec(t, string(encoded)), samePrefix); diff != "" {
			t.Errorf("parsed as YAML (-want +got):\n%s", diff)
		}
	}

	encoded, err := json.Marshal(mustParseSpec(t, minimalSpec).Volumes[1])
	for _, want := range []string{
		`"copies":1`, `"ip":"fd00::1/64"`, `"lifetime":"3s"`, `"size":"0"`, `"reserve":"64MiB"`, `"scrub_rate":"20MiB"`,
		`"exports":[]`,
	} {
		if !strings.Contains(string(encoded), want) || err != nil {
			t.Errorf("%s lacks %s: %v", encoded, want, err)
		}
	}
}

func TestJSONDefaults(t *testing.T) {
	var v VolumeSpec
	text := `{"name":"w","nodes":["a","b"],"address":{"kind":"ip","ip":"10.0.0.1/24"},` +
		`"size":1048576,"failback":{"policy":"auto"},"exports":[{"path":"/"}]}`
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatal(err)
	}

	want := NewVolume("w")
	want.Copies = 2
	want.Nodes = []string{"a", "b"}
	want.Listen = "10.0.0.1:2049"
	want.Size = 1 << 20
	want.Address.Kind = AddressIP
	want.Address.IP = Prefix(netip.MustParsePrefix("10.0.0.1/24"))
	want.Failback.Policy = FailbackAuto
	want.Exports = []Export{NewExport("/")}
	if diff := cmp.Diff(want, v, samePrefix); diff != "" {
		t.Errorf("the volume (-want +got):\n%s", diff)
	}

	for _, wrong := range []string{
		`{"size":"lots"}`, `{"size":-1}`, `{"address":{"ip":"10.0.0.1"}}`, `{"failback":{"after":"soon"}}`,
		`{"exports":[{"mode":"rwx"}]}`,
	} {
		if err := json.Unmarshal([]byte(wrong), new(VolumeSpec)); err == nil {
			t.Errorf("%s was accepted, want an error", wrong)
		}
	}
}

func TestValidate(t *testing.T) {
	good := mustParseSpec(t, examples.Cluster)
	for name, tt := range map[string]struct {
		spoil func(s *Spec, v *VolumeSpec)
		want  string
	}{
		"copies": {
			func(_ *Spec, v *VolumeSpec) { v.Copies = 0 }, `volumes[0].copies: 0 is too small; the minimum is 1`,
		},
		"pins": {
			func(_ *Spec, v *VolumeSpec) { v.Nodes = []string{"a"} },
			`volumes[0].nodes: 3 copies (volumes[0].copies) require the same number of nodes, not 1; ` +
				`to place one copy on each listed node, remove copies`,
		},
		"listen": {
			func(_ *Spec, v *VolumeSpec) { v.Listen = "" },
			`volumes[0].listen: "" is not an IP address with a port, such as 10.94.0.100:2049`,
		},
		"name": {func(_ *Spec, v *VolumeSpec) { v.Name = "" }, `volumes[0].name: this key is required`},
		"injection": {
			func(_ *Spec, v *VolumeSpec) { v.Address.Device = "x\"\nlisten: y" },
			`volumes[0].address.device: "x\"\nlisten: y" is not the name of a network device, such as eth0`,
		},
		"not UTF-8": {
			func(_ *Spec, v *VolumeSpec) { v.Exports[0].Path = "/\xff" },
			`volumes[0].exports[0].path: export path "/�" must be valid UTF-8 without control characters`,
		},
		"lifetime": {
			func(_ *Spec, v *VolumeSpec) { v.Address.Lifetime = -1 },
			`volumes[0].address.lifetime: "-1ns": the duration must be positive`,
		},
		"mode": {
			func(_ *Spec, v *VolumeSpec) { v.Exports[0].Mode = 0o10000 },
			`volumes[0].exports[0].mode: "10000" is not a mode; write it in octal, such as "0755"`,
		},
		"option": {
			func(_ *Spec, v *VolumeSpec) { v.Exports[0].Clients[0].Options = []string{"rw", "no_root_squahs"} },
			`volumes[0].exports[0].clients[0].options[1]: unknown export option "no_root_squahs"; ` +
				`did you mean "no_root_squash"?`,
		},
		"name of node": {
			func(s *Spec, _ *VolumeSpec) { s.Nodes[1].Name = "a" },
			`nodes[1].name: the name a is already used by nodes[0].name`,
		},
		"two at once": {
			func(_ *Spec, v *VolumeSpec) {
				v.Copies = 7
				v.Size = 3
			},
			"volumes[0].copies: the number of copies must be 1, 2, 3 or 5, not 7\nvolumes[0].size: 3 is too small; " +
				"the minimum is 1MiB. Write a size with a unit, such as 500MiB",
		},
		"no kind at all": {
			func(_ *Spec, v *VolumeSpec) { v.Address.Kind = "" }, `volumes[0].address.kind: this key is required`,
		},
		"an agent for another address": {func(_ *Spec, v *VolumeSpec) {
			v.Address.Kind = AddressAgent
			v.Address.Agent = "holdfast:aws-route"
			v.Address.With = []string{"ip=172.16.0.2"}
		}, "volumes[0].address.with[0]: the agent must publish the volume's address; write ip=10.94.0.100"},
		"kind agent without one": {
			func(_ *Spec, v *VolumeSpec) { v.Address.Kind = AddressAgent },
			"volumes[0].address.agent: an address of kind agent needs a resource agent, such as holdfast:aws-route",
		},
		"kind ip with an agent": {
			func(_ *Spec, v *VolumeSpec) { v.Address.Agent = "a:b" },
			"volumes[0].address.agent: an address of kind ip moves without an agent; use kind agent",
		},
		"an agent outside the agents' directory": {func(_ *Spec, v *VolumeSpec) {
			v.Address.Kind = AddressAgent
			v.Address.Agent = "..:sh"
		}, `volumes[0].address.agent: "..:sh" is not a resource agent as PROVIDER:TYPE, such as heartbeat:Filesystem`},
	} {
		t.Run(name, func(t *testing.T) {
			s := mustParseSpec(t, examples.Cluster)
			tt.spoil(s, &s.Volumes[0])

			err := s.Validate()
			if err == nil {
				t.Fatalf("got no error, want %q", tt.want)
			}
			if diff := cmp.Diff(tt.want, err.Error()); diff != "" {
				t.Errorf("the error (-want +got):\n%s", diff)
			}
		})
	}

	if err := good.Validate(); err != nil {
		t.Error(err)
	}
}

func TestCheckAgainst(t *testing.T) {
	nameNodeX := strings.NewReplacer("# nodes: [a, b, c]", "nodes: [a, b, x] ", "prefer: [a, b]", "prefer: [b, x]")
	text := nameNodeX.Replace(examples.Cluster)
	spec := mustParseSpec(t, text)
	if err := spec.CheckAgainst([]string{"a", "b", "c", "x"}); err != nil {
		t.Error(err)
	}

	err := spec.CheckAgainst([]string{"a", "b"})
	want := "nodes[2].name: node \"c\" not found; the nodes are a, b\nvolumes[0].nodes[2]: node \"x\" not found; " +
		"the nodes are a, b\nvolumes[0].prefer[1]: node \"x\" not found; the nodes are a, b"
	if err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}

	err = spec.CheckAgainst([]string{"north", "south"})
	want = `nodes[0].name: node "a" not found; the nodes are north, south`
	if err == nil || !strings.HasPrefix(err.Error(), want) {
		t.Errorf("got %v, want an error that starts with %s", err, want)
	}
	if err := spec.CheckAgainst(nil); err == nil {
		t.Error("a cluster without nodes: got no error, want one")
	}

	located := Locate("spec.yaml", []byte(text), spec.CheckAgainst([]string{"a", "b", "c"}))
	want = "spec.yaml:14:19: volumes[0].nodes[2]: node \"x\" not found; the nodes are a, b, c\n" +
		"  14 |     nodes: [a, b, x]              # the nodes that hold them; by default the cluster chooses\n" +
		"     |                   ^"
	if located == nil || !strings.HasPrefix(located.Error(), want) {
		t.Errorf("got %v, want an error that starts with %s", located, want)
	}

	if err := spec.CheckCluster("holdfast"); err != nil {
		t.Error(err)
	}
	located = Locate("spec.yaml", []byte(text), spec.CheckCluster("office"))
	want = `spec.yaml:3:10: cluster: this file is for cluster "holdfast", not "office"`
	if located == nil || !strings.HasPrefix(located.Error(), want) {
		t.Errorf("got %v, want an error that starts with %s", located, want)
	}

	if other := errors.New("other"); Locate("spec.yaml", []byte(text), other) != other {
		t.Error("an error of another kind was changed")
	}
}

func TestTableOfInvalidExports(t *testing.T) {
	for _, e := range []Export{
		{Path: "relative"},
		{Path: "/a", Clients: []Client{{Match: "10.0.0.0/99"}}},
		{Path: "/a", Clients: []Client{{Match: "*", Options: []string{"fsid=0"}}}},
	} {
		if table, err := (&VolumeSpec{Name: "v", Exports: []Export{e}}).Table(); err == nil {
			t.Errorf("%+v gives %+v, want an error", e, table)
		}
	}

	if _, err := (&VolumeSpec{Exports: []Export{{Path: "/a"}, {Path: "/a"}}}).Table(); err == nil {
		t.Error("two exports with the same path were accepted")
	}

	var none []exportfs.Export
	if table, err := (&VolumeSpec{}).Table(); err != nil || !cmp.Equal(none, table, cmpopts.EquateEmpty()) {
		t.Errorf("a volume without exports: got %v, %v; want an empty table", table, err)
	}
}

func TestAnchors(t *testing.T) {
	text := strings.Replace(minimalSpec, `[{match: "*"}]`, `&all [{match: "*"}]`, 1)
	text = strings.Replace(text, "exports: []", "exports: [{path: /w, clients: *all}]", 1)
	if w := mustParseSpec(t, text).Volumes[1]; len(w.Exports[0].Clients) != 1 {
		t.Errorf("got the exports %+v, want the anchor's one client", w.Exports)
	}
}

// TestClone overwrites every part of a clone.
func TestClone(t *testing.T) {
	s := mustParseSpec(t, strings.Replace(examples.Cluster, "# nodes: [a, b, c]", "nodes: [a, b, c] ", 1))
	before := string(s.YAML())

	c := s.Clone()
	if diff := cmp.Diff(s, c, samePrefix); diff != "" {
		t.Errorf("the clone (-want +got):\n%s", diff)
	}

	c.Nodes[0].Zone = "x"
	v := &c.Volumes[0]
	v.Nodes[0] = "x"
	v.Prefer[0] = "x"
	v.Exports[0].Mode = 0
	v.Exports[0].Clients[0].Match = "x"
	v.Exports[0].Clients[0].Options[0] = "x"
	v.Name = "x"
	if after := string(s.YAML()); after != before {
		t.Errorf("the original changed with its clone (-want +got):\n%s", cmp.Diff(before, after))
	}
}

func TestErrorWithoutFile(t *testing.T) {
	_, err := ParseSpec("", []byte("volumes: 3\n"))
	want := "line 1:10: volumes: expected a list, got \"3\"\n  1 | volumes: 3\n    |          ^"
	if err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

// TestTooManyValues checks that a short file cannot keep a node busy for long.
func TestTooManyValues(t *testing.T) {
	repeat := func(alias string) string { return "[" + strings.Repeat(alias+", ", 1000) + "]" }
	text := "volumes: [&v {name: v, prefer: &p " + repeat("a") +
		", exports: [&e {path: /, clients: [&c {match: a, options: *p}, " + repeat("*c")[1:] + "}, " +
		repeat("*e")[1:] + "}, " + repeat("*v")[1:]

	_, err := ParseSpec("bomb.yaml", []byte(text))
	var errs Errors
	tooMany := func(e *Error) bool { return strings.Contains(e.Message, "more than 262144 values") }
	if !errors.As(err, &errs) || !slices.ContainsFunc(errs, tooMany) {
		t.Errorf("got %d other errors, want one about more than 262144 values", len(errs))
	}
}

func TestColonsInOptions(t *testing.T) {
	const file = "volumes:\n  - {name: v, listen: '127.0.0.1:2049', address: {kind: listen}, principals: " +
		"[a@B=1:2], exports: [{path: /a, clients: [{match: '*', options: [%s]}]}]}\n"
	spec, err := ParseSpec("f", fmt.Appendf(nil, file, "sec=krb5p:krb5:sys, rw, xprtsec=tls:mtls"))
	if err != nil {
		t.Fatal(err)
	}

	v := spec.Volumes[0]
	got := fmt.Sprint(v.Principals, v.Exports[0].Clients[0].Options)
	if want := "[a@B=1:2] [sec=krb5p:krb5:sys rw xprtsec=tls:mtls]"; got != want {
		t.Errorf("the principals and options are %s, want %s", got, want)
	}

	if _, err := ParseSpec("f", fmt.Appendf(nil, file, "sec=krb5p: sys")); err == nil {
		t.Error("a mapping was taken for an option")
	}
}

func TestProtectedExports(t *testing.T) {
	volume := func(options string) *VolumeSpec {
		v := &VolumeSpec{
			Name:      "v",
			Listen:    "10.0.0.50:2049",
			Address:   Address{Kind: AddressListen},
			Hostnames: []string{"files"},
		}
		v.Exports = []Export{{Path: "/a", Clients: []Client{{Match: "*", Options: strings.Split(options, ",")}}}}
		return v
	}

	for options, want := range map[string]string{
		"sec=krb5p:sys,xprtsec=none:tls": "vers=4.2 10.0.0.50:/a",
		"xprtsec=tls":                    "vers=4.2,xprtsec=tls files:/a",
		"sec=krb5i:krb5,xprtsec=mtls":    "vers=4.2,sec=krb5i,xprtsec=mtls files:/a",
	} {
		v := volume(options)
		changes := v.DiffExport("/a", &volume("ro").Exports[0])
		warned := strings.Contains(Render(changes), "neither Kerberos nor TLS")
		if got := v.MountCommand("/a", ServerNames{}); got != "mount -t nfs -o "+want+" /mnt" {
			t.Errorf("%s: got `%s`, want `mount -t nfs -o %s /mnt`", options, got, want)
		}
		if protected := strings.Contains(want, "files"); warned != protected {
			t.Errorf("%s: their removal draws a warning: %v, want %v", options, warned, protected)
		}
	}
}

func TestRepositoryInPrivateTmp(t *testing.T) {
	for dir, valid := range map[string]bool{"/tmp": false, "/var/tmp/": false, "/var/tmp/last": true} {
		if err := (&Repository{Location: dir}).Validate(); (err == nil) != valid {
			t.Errorf("%s: got %v, want valid=%v", dir, err, valid)
		}
	}
}
