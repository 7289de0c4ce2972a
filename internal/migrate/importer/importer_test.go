package importer_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/importer"
	"holdfast/internal/migrate/importer/corosync"
	"holdfast/internal/migrate/importer/exports"
	"holdfast/internal/migrate/importer/ganesha"
	"holdfast/internal/migrate/importer/heartbeat"
	"holdfast/internal/migrate/importer/pacemaker"
	"holdfast/internal/storage/vfs/simdisk"
)

var update = flag.Bool("update", false, "write the golden files anew")

// sources maps the file names in testdata, or their suffixes, to their sources.
var sources = map[string]importer.Source{
	".exports":      exports.Source{},
	".conf":         ganesha.Source{},
	".haresources":  heartbeat.Source{},
	".crm":          pacemaker.Source{},
	".cib":          pacemaker.Source{},
	".pcs":          pacemaker.Source{},
	"exports":       exports.Source{},
	"haresources":   heartbeat.Source{},
	"corosync.conf": corosync.Source{},
}

func sourceOf(name string) importer.Source {
	if s := sources[filepath.Base(name)]; s != nil {
		return s
	}
	return sources[filepath.Ext(name)]
}

// input is what one run of the importer gets.
type input struct {
	// files includes those that are only read through another file, such as ha.cf.
	files     map[string]string
	ownServer bool
	address   string
}

func single(name, text string) input {
	return input{files: map[string]string{name: text}, address: "10.0.0.50/24"}
}

// run imports the files.
func (in input) run(t testing.TB) *importer.Setup {
	t.Helper()
	open := func(name string) ([]byte, error) {
		if text, ok := in.files[name]; ok {
			return []byte(text), nil
		}
		if strings.HasPrefix(name, "testdata/") {
			return os.ReadFile(name)
		}
		return nil, fs.ErrNotExist
	}

	setup := &importer.Setup{OwnServer: in.ownServer}
	for _, name := range slices.Sorted(maps.Keys(in.files)) {
		if source := sourceOf(name); source != nil {
			setup.Add(name, source.Read(name, []byte(in.files[name]), open))
		}
	}

	volume := config.NewVolume("main")
	needsAddress := len(setup.Groups) == 0 || in.ownServer
	if in.address != "" && needsAddress {
		volume.Address = config.Address{Kind: config.AddressIP, IP: config.Prefix(netip.MustParsePrefix(in.address))}
	}
	if err := setup.Check(volume); err != nil {
		t.Fatalf("check: %v", err)
	}
	return setup
}

// parse imports the files and checks that a cluster accepts the result.
func (in input) parse(t *testing.T) (spec *config.Spec, text string, asks int) {
	t.Helper()
	setup := in.run(t)
	file, asks := setup.File()
	spec, err := config.ParseSpec("cluster.yaml", file)
	if err != nil {
		t.Fatalf("%v\n%s", err, file)
	}

	if want := setup.Spec(); !bytes.Equal(want.YAML(), spec.YAML()) {
		t.Errorf("the file differs from the imported setup, want no difference: %v\n%s", config.Diff(want, spec), file)
	}
	return spec, string(file), asks
}

// inputs returns the inputs in testdata by the names of their golden files. A file is imported
// alone. The files of a directory in setups are imported together, with --own-server.
func inputs(t testing.TB) map[string]input {
	t.Helper()

	all := map[string]input{}
	err := filepath.WalkDir("testdata", func(name string, _ fs.DirEntry, err error) error {
		if sourceOf(name) == nil && filepath.Base(name) != "ha.cf" {
			return err
		}

		text, err := os.ReadFile(name)
		dir := filepath.Dir(name)
		switch {
		case dir == "testdata" && sourceOf(name) != nil:
			all[name+".yaml"] = single(name, string(text))
		case filepath.Dir(dir) == "testdata/setups":
			in, ok := all[dir+".yaml"]
			if !ok {
				in = input{files: map[string]string{}, ownServer: true}
			}
			in.files[name] = string(text)
			if filepath.Base(dir) == "plain" {
				in.address = "10.0.0.50/24"
			}
			all[dir+".yaml"] = in
		}
		return err
	})
	if err != nil || len(all) < 25 {
		t.Fatalf("testdata has %d inputs (%v), want at least 25", len(all), err)
	}
	return all
}

// apply applies a file to a cluster with the nodes that it names. A cluster has rules that a file
// alone is not checked against.
func apply(t *testing.T, spec *config.Spec) {
	t.Helper()
	machine, err := cluster.OpenMachine(simdisk.New(1), "state.json", func(*cluster.State) {})
	if err != nil {
		t.Fatal(err)
	}

	now := time.Unix(1e9, 0)
	var index uint64
	execute := func(cmd cluster.Command) {
		t.Helper()
		cmd.Time = now
		index++
		entry, encodeErr := cmd.Encode()
		reply, applyErr := machine.Apply(index, entry)

		var result cluster.Result
		decodeErr := json.Unmarshal(reply, &result)
		if err := errors.Join(encodeErr, applyErr, decodeErr); err != nil || result.Err() != nil {
			t.Fatalf("command %d: got the error %v and the refusal %v, want neither", index, err, result.Err())
		}
	}

	first := cluster.Node{Number: 1, Name: "first", Peer: "first:7420", MaxVersion: clusterversion.Newest}
	execute(cluster.Command{Init: &cluster.Init{ID: "id", Name: "c", Node: first}})

	var names []string
	for _, n := range spec.Nodes {
		names = append(names, n.Name)
	}
	for _, g := range spec.Groups {
		names = slices.Concat(names, g.Nodes, g.Prefer)
	}
	slices.Sort(names)

	for _, name := range slices.Compact(names) {
		token := cluster.Token{ID: name, Hash: []byte("h"), Role: cluster.RoleData, Expires: now.Add(time.Hour)}
		execute(cluster.Command{AddToken: &token})
		node := cluster.Node{Name: name, Peer: name + ":7420", MaxVersion: clusterversion.Newest}
		execute(cluster.Command{AddNode: &cluster.AddNode{Token: name, Hash: []byte("h"), Node: node}})
	}

	for i := range spec.Volumes {
		spec.Volumes[i].Adopt = "" // there are no files here
	}
	execute(cluster.Command{ApplySpec: &cluster.ApplySpec{Base: machine.State().Revision, Spec: *spec}})
}

// TestFiles compares the result of each input with its golden file.
func TestFiles(t *testing.T) {
	for golden, given := range inputs(t) {
		t.Run(filepath.Base(golden), func(t *testing.T) {
			for name := range given.files {
				if s := sourceOf(name); s != nil && !s.Recognizes(name) {
					t.Errorf("the source does not know the name %s", name)
				}
			}

			spec, got, _ := given.parse(t)
			apply(t, spec)

			got = strings.ReplaceAll(got, strings.TrimSuffix(golden, ".yaml")+"/", "")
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
				t.Errorf("%s differs (-want +got; run with -update if that is right):\n%s", golden, diff)
			}

			if given.ownServer {
				given.ownServer = false
				spec, _, _ = given.parse(t)
				apply(t, spec)
			}
		})
	}
}

// TestSetups checks what matters most about each set-up, so that an update of the golden files
// cannot hide a change.
func TestSetups(t *testing.T) {
	all := inputs(t)
	const sharedDisk = "[mount /nfsdata, volumes /nfsdata/holdfast] /nfsdata at 192.168.16.100:2049, root /nfsdata: " +
		"/nfsdata 192.168.16.0/24(rw,no_root_squash,no_manage_gids)"
	for name, want := range map[string]struct {
		asks    int
		summary string
	}{
		"heartbeat": {
			0,
			"[drbd r0, mount /data-nfs, volumes /data-nfs/holdfast] /data-nfs at 192.168.0.50:2049, root /data-nfs: " +
				"/data-nfs 0.0.0.0/0(rw,no_root_squash,no_manage_gids)",
		},
		"heartbeat-placeholder": {1, ""},
		"drbd-typed": {
			0,
			"[drbd r0, mount /srv, volumes /srv/holdfast] /srv at 127.0.0.1:12049, root : " +
				"/srv 192.168.7.0/24(rw,root_squash,insecure,no_manage_gids)",
		},
		"drbd-shown": {
			1,
			"[drbd r0, mount /srv/drbd, volumes /srv/drbd/holdfast] /srv/drbd at 127.0.0.1:12049, root : " +
				"/srv 192.168.7.0/24(rw,root_squash,insecure,no_manage_gids)",
		},
		"shared-disk-cib": {0, sharedDisk},
		"state-disk": {
			0,
			"[drbd nfs, mount /var/lib/nfs, mount /srv/nfs/share, volumes /srv/nfs/share/holdfast] /srv/nfs/share at " +
				"192.168.1.10:2049, root : /srv/nfs/share 192.168.1.0/24(rw,root_squash,no_manage_gids)",
		},
	} {
		spec, text, asks := all["testdata/setups/"+name+".yaml"].parse(t)

		var got string
		for _, g := range spec.Groups {
			got += "[" + strings.Join(resourceNames(g), ", ") + "]"
		}
		for _, v := range spec.Volumes {
			got += fmt.Sprintf(" %s at %v, root %s:", v.Adopt, v.MountAddr(), v.NFS4Root)
			for _, e := range v.Exports {
				for _, c := range e.Clients {
					got += fmt.Sprintf(" %s %s(%s)", e.Path, c.Match, strings.Join(c.Options, ","))
				}
			}
		}
		if got != want.summary || asks != want.asks {
			t.Errorf("%s: got %q and %d decisions, want %v\n%s", name, got, asks, want, text)
		}
	}
}

func resourceNames(g config.GroupSpec) (names []string) {
	for _, r := range g.Resources {
		names = append(names, r.String())
	}
	return names
}

// TestStartOrder checks that an address stays in front of a service that may bind to it.
func TestStartOrder(t *testing.T) {
	const primitives = "primitive web systemd:web\nprimitive ip IPaddr2 ip=10.0.0.60 cidr_netmask=24\n"
	for name, text := range map[string]string{
		"group.crm":     primitives + "group g ip web\n",
		"order.crm":     primitives + "colocation c inf: web ip\norder o Mandatory: ip web\n",
		"a.haresources": "a 10.0.0.60/24 web\n",
	} {
		spec, text, _ := single(name, text).parse(t)
		want := []string{"address 10.0.0.60/24", "web.service"}
		if got := resourceNames(spec.Groups[0]); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q\n%s", name, got, want, text)
		}
	}
}

// TestAddress covers the uses of --address, and its absence.
func TestAddress(t *testing.T) {
	const group = "primitive fs Filesystem device=/dev/sdb directory=/srv\n" +
		"primitive e exportfs directory=/srv clientspec=* fsid=1\n"
	const withAddress = group + "primitive ip IPaddr2 ip=10.0.0.60\ngroup g fs e ip\n"
	const without = group + "group g fs e\n"

	for _, c := range []struct {
		text, address, want string
		asks                int
	}{
		{withAddress, "", "10.0.0.60/24", 1},
		{withAddress, "10.0.0.60/16", "10.0.0.60/16", 0},
		{withAddress, "10.0.0.61/16", "10.0.0.60/24", 2},
		{without, "10.0.0.61/16", "10.0.0.61/16", 0},
	} {
		in := input{files: map[string]string{"a.crm": c.text}, ownServer: true, address: c.address}
		spec, text, asks := in.parse(t)
		if len(spec.Volumes) != 1 {
			t.Fatalf("got %d volumes, want 1:\n%s", len(spec.Volumes), text)
		}
		if got := spec.Volumes[0].Address.IP.String(); got != c.want || asks != c.asks {
			t.Errorf("--address %s: got %s and %d decisions, want %s and %d\n%s",
				c.address, got, asks, c.want, c.asks, text)
		}
	}

	text, _ := input{files: map[string]string{"exports": "/srv *(ro)"}}.run(t).File()
	if _, err := config.ParseSpec("cluster.yaml", text); err == nil {
		t.Error("a file without an address is accepted, want an error")
	}

	filledIn := bytes.Replace(text, []byte("# address:"), []byte("address:"), 1)
	if _, err := config.ParseSpec("cluster.yaml", filledIn); err != nil {
		t.Errorf("with the address filled in: %v", err)
	}
}

// TestDecided uncomments the entries that are waiting for a decision.
func TestDecided(t *testing.T) {
	const text = "/srv/a *(rw,sec=krb5p)\n/srv/b alpha(ro,sec=krb5) beta(rw)\n"
	for _, lines := range []string{text, "/srv/a *(rw,sec=krb5p)\n"} {
		_, got, asks := single("exports", lines).parse(t)
		if want := strings.Count(lines, "krb5"); asks != want {
			t.Errorf("%d remarks ask for a decision, want %d", asks, want)
		}

		got = strings.Replace(got, "exports: []", "exports:", 1)
		got = regexp.MustCompile(`(?m)^( +)# ( *(?:- |clients))`).ReplaceAllString(got, "$1$2")
		spec, err := config.ParseSpec("cluster.yaml", []byte(got))
		if err != nil {
			t.Fatalf("%v\n%s", err, got)
		}
		if n := len(spec.Volumes[0].Exports); n != strings.Count(lines, "/srv/") {
			t.Errorf("got %d exports, want %d:\n%s", n, strings.Count(lines, "/srv/"), got)
		}
	}
}

func FuzzExports(f *testing.F) { fuzz(f, ".exports") }

func FuzzGanesha(f *testing.F) { fuzz(f, ".conf") }

func FuzzHeartbeat(f *testing.F) { fuzz(f, ".haresources") }

func FuzzCRM(f *testing.F) { fuzz(f, ".crm") }

func FuzzCIB(f *testing.F) { fuzz(f, ".cib") }

func FuzzCorosync(f *testing.F) { fuzz(f, "corosync.conf") }

// fuzz checks that any input of a kind yields a file that a cluster accepts.
func fuzz(f *testing.F, kind string) {
	all := inputs(f)
	for _, golden := range slices.Sorted(maps.Keys(all)) {
		for name, text := range all[golden].files {
			if strings.HasSuffix(name, strings.TrimPrefix(kind, ".")) && sourceOf(name) == sources[kind] {
				f.Add([]byte(text))
			}
		}
	}

	f.Fuzz(func(t *testing.T, text []byte) {
		in := single(kind, string(text))
		in.files["/self"] = string(text)
		in.files["ha.cf"] = string(text)
		for _, ownServer := range []bool{false, true} {
			in.ownServer = ownServer
			in.parse(t)
		}
	})
}
