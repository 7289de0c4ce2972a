package migrate_test

import (
	"flag"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/cli/migrate"
	"holdfast/internal/cli/migrate/exports"
	"holdfast/internal/cli/migrate/ganesha"
	"holdfast/internal/cli/migrate/heartbeat"
	"holdfast/internal/cli/migrate/pacemaker"
	"holdfast/internal/cli/migrate/reactor"
	"holdfast/internal/cluster/config"
)

var update = flag.Bool("update", false, "write the golden files anew")

// sources maps the file name suffixes in testdata to their sources.
var sources = map[string]migrate.Source{
	".exports": exports.Source{}, ".conf": ganesha.Source{}, ".haresources": heartbeat.Source{}, ".crm": pacemaker.Source{}, ".cib": pacemaker.Source{},
	".pcs": pacemaker.Source{}, ".toml": reactor.Source{},
}

// address is the address of the test volume.
var address = func() (a config.Address) {
	a.Kind = config.AddressIP
	if err := a.IP.UnmarshalText([]byte("10.0.0.50/24")); err != nil {
		panic(err)
	}
	return a
}()

// parse generates the file for an imported setup and checks that a cluster accepts it.
func parse(t *testing.T, s *migrate.Setup) (text string, asks int) {
	t.Helper()
	v := config.NewVolume("main")
	v.Address = address
	all := new(migrate.Setup)
	all.Add(s)
	if err := all.Check(v); err != nil {
		t.Fatalf("check: %v", err)
	}
	b, asks := all.File(v)
	spec, err := config.ParseSpec("cluster.yaml", b)
	if err != nil {
		t.Fatalf("%v\n%s", err, b)
	}
	if changes := config.Diff(all.Spec(v), spec); len(changes) > 0 {
		t.Errorf("the file is not what was read: %v\n%s", changes, b)
	}
	if len(spec.Volumes) == 0 {
		return string(b), asks
	}
	v.Address = config.Address{}
	without, _ := all.File(v)
	if _, err := config.ParseSpec("cluster.yaml", without); err == nil {
		t.Error("the file has no address and is accepted")
	}
	filled := strings.Replace(string(without), "    # address:", "    address:", 1)
	if _, err := config.ParseSpec("cluster.yaml", []byte(filled)); err != nil {
		t.Errorf("with the address filled in: %v", err)
	}
	return string(b), asks
}

// TestFiles imports every file in testdata and compares the result with the golden file next to it.
func TestFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/*.*")
	if err != nil {
		t.Fatal(err)
	}
	count := 0
	for _, file := range files {
		source := sources[filepath.Ext(file)]
		if source == nil {
			continue
		}
		count++
		t.Run(filepath.Base(file), func(t *testing.T) {
			if !source.Recognizes(file) {
				t.Error("the source does not know the name")
			}
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			got, asks := parse(t, source.Read(file, text, os.ReadFile))
			if refused := strings.HasPrefix(filepath.Base(file), "refused"); refused != (asks > 10) {
				t.Errorf("%d remarks ask for a decision", asks)
			}
			golden := file + ".yaml"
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
				t.Errorf("%s (run with -update if that is right):\n%s", golden, diff)
			}
		})
	}
	if count < 7 {
		t.Errorf("%d files", count)
	}
}

// TestNotations checks that a configuration yields the same groups in every notation. office.pcs is
// the output of pcs 0.11.5 for office.cib; the other two use the formats of earlier and later
// releases.
func TestNotations(t *testing.T) {
	read := func(name string) *config.Spec {
		text, err := os.ReadFile("testdata/" + name)
		if err != nil || !pacemaker.Detect(text) {
			t.Fatalf("%s is not recognized: %v", name, err)
		}
		spec := pacemaker.Source{}.Read(name, text, nil).Spec(config.NewVolume("main"))
		for _, g := range spec.Groups {
			for _, r := range g.Resources {
				slices.Sort(r.With) // as pcs does
			}
		}
		return spec
	}
	for a, b := range map[string]string{"office.cib": "office.pcs", "old.pcs": "new.pcs"} {
		if changes := config.Diff(read(a), read(b)); len(changes) > 0 {
			t.Errorf("%s and %s differ: %v", a, b, changes)
		}
	}
}

// TestDecided uncomments the entries that are waiting for a decision.
func TestDecided(t *testing.T) {
	const text = "/srv/a *(rw,sec=krb5p)\n/srv/b alpha(ro,sec=krb5) beta(rw)\n"
	for _, lines := range []string{text, "/srv/a *(rw,sec=krb5p)\n"} {
		got, asks := parse(t, exports.Source{}.Read("exports", []byte(lines), nil))
		if asks != strings.Count(lines, "krb5") {
			t.Errorf("%d remarks ask for a decision", asks)
		}
		got = strings.Replace(got, "exports: []", "exports:", 1)
		got = regexp.MustCompile(`(?m)^( +)# ( *(?:- |clients))`).ReplaceAllString(got, "$1$2")
		spec, err := config.ParseSpec("cluster.yaml", []byte(got))
		if err != nil {
			t.Fatalf("%v\n%s", err, got)
		}
		if n := len(spec.Volumes[0].Exports); n != strings.Count(lines, "/srv/") {
			t.Errorf("%d exports:\n%s", n, got)
		}
	}
}

func FuzzExports(f *testing.F) { fuzz(f, ".exports") }

func FuzzGanesha(f *testing.F) { fuzz(f, ".conf") }

func FuzzHeartbeat(f *testing.F) { fuzz(f, ".haresources") }

func FuzzCRM(f *testing.F) { fuzz(f, ".crm") }

func FuzzCIB(f *testing.F) { fuzz(f, ".cib") }

func FuzzPCS(f *testing.F) { fuzz(f, ".pcs") }

func FuzzReactor(f *testing.F) { fuzz(f, ".toml") }

// fuzz checks that any input yields a file that a cluster accepts.
func fuzz(f *testing.F, kind string) {
	files, err := filepath.Glob("testdata/*" + kind)
	if err != nil || len(files) == 0 {
		f.Fatalf("%d files, %v", len(files), err)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		open := func(name string) ([]byte, error) {
			if name == "/self" {
				return text, nil
			}
			return nil, fs.ErrNotExist
		}
		parse(t, sources[kind].Read("fuzz"+kind, text, open))
	})
}
