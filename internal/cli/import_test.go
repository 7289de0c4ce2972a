package cli

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestImport(t *testing.T) {
	session := newSession(newFake(t))
	const dir = "../migrate/importer/testdata/"
	session.run(ExitAttention, "config", "import", dir+"office.exports", dir+"office.conf", "--volume", "office",
		"--address", "10.0.0.50/24,fd00::50/64")
	session.run(ExitAttention, "config", "import", dir+"nothing.exports", "-o", "json")
	session.run(ExitAttention, "config", "import", dir+"order.conf", "-o", "json")

	session.run(ExitUsage, "config", "import", dir+"none.exports")
	session.run(ExitUsage, "config", "import", dir+"office.exports", "--from", "samba")
	session.run(ExitUsage, "config", "import", dir+"office.exports", "--address", "10.0.0.50")
	session.run(ExitUsage, "config", "import", dir+"office.exports", "--address", "10.0.0.255/24")
	session.run(ExitUsage, "config", "import", dir+"office.exports", "--volume", "a b")

	session.in = "/srv/home 10.0.0.0/24(rw)\n"
	session.run(ExitOK, "config", "import", "-")
	session.in = "/srv/home 10.0.0.0/24 (rw)\n"
	session.run(ExitAttention, "config", "import", "-")
	session.in = "/srv/home 10.0.0.0/24(rw)\n/srv/home/admin 10.0.0.5(rw)\n"
	session.run(ExitAttention, "config", "import", "-")

	session.in = "EXPORT { Export_Id = 1; Pseudo = /srv/home; FSAL { Name = VFS; } Path = /srv/home; " +
		"Access_Type = RO; }"
	session.run(ExitOK, "config", "import", "-", "--from", "ganesha")

	session.in = "# from the old cluster\nprimitive ip IPaddr2 params ip=10.0.0.60 cidr_netmask=24\n"
	session.run(ExitOK, "config", "import", "-")
	session.in = "<cib><configuration><resources><primitive id=\"web\" class=\"systemd\" " +
		"type=\"nginx\"/></resources></configuration></cib>"
	session.run(ExitOK, "config", "import", "-")

	const setup = dir + "setups/heartbeat/"
	session.run(ExitOK, "config", "import", setup+"ha.cf", setup+"haresources", setup+"exports", "--own-server", "-o",
		"json")

	golden(t, "import.txt", session.text.String())
}

// TestImportApply applies the result of importing each of the sources' test files.
func TestImportApply(t *testing.T) {
	files, err := filepath.Glob("../migrate/importer/testdata/*.*")
	if err != nil {
		t.Fatal(err)
	}
	files = slices.DeleteFunc(files, func(f string) bool { return strings.HasSuffix(f, ".yaml") })
	if len(files) < 7 {
		t.Errorf("found %d files to import, want at least 7", len(files))
	}

	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			code, text, errOut := run("config", "import", file, "--address", "10.0.0.50/24")
			if code != ExitOK && code != ExitAttention {
				t.Fatalf("got exit code %d, want %d or %d: %s", code, ExitOK, ExitAttention, errOut)
			}
			if strings.Contains(text, "\ngroups:") {
				return // the cluster of these tests is of a release without failover groups
			}

			session := newSession(newFake(t))
			session.in = text
			session.run(ExitOK, "config", "apply", "-f", "-", "--yes")
			session.run(ExitOK, "config", "diff", "-f", "-")
		})
	}
}

func TestKernelExports(t *testing.T) {
	etc := t.TempDir()
	if files, err := kernelExports(etc); err == nil {
		t.Errorf("in an empty directory: got %q, want an error", files)
	}

	if err := os.Mkdir(filepath.Join(etc, "exports.d"), 0o755); err != nil {
		t.Fatal(err)
	}
	want := []string{"exports", "exports.d/a.exports", "exports.d/b.exports"}
	for _, name := range append(want, "exports.d/c.old", "exports.d/.d.exports") {
		if err := os.WriteFile(filepath.Join(etc, name), nil, 0o644); err != nil {
			t.Fatal(err)
		}
	}

	files, err := kernelExports(etc)
	for i := range files {
		files[i], _ = filepath.Rel(etc, files[i])
	}
	if err != nil || !slices.Equal(files, want) {
		t.Errorf("got %q and error %v, want %q", files, err, want)
	}
}
