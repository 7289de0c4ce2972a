//go:build release

package packaging

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
)

// emulated lists the packages whose tests also run on arm64, because they read stored formats.
var emulated = []string{"./test/compat", "./internal/backup/repository"}

// TestRelease builds two releases, and uses their files as docs/guide/install.md says.
func TestRelease(t *testing.T) {
	newKey(t)
	checkout := newCheckout(t)
	dist := t.TempDir()
	shell(t, checkout, `DIST=$1/old HOLDFAST_REGISTRY=example.org/storage ./dev release 1.0.0-rc1
		DIST=$1/new ./dev release 1.0.0`, dist)

	t.Run("reproducible", func(t *testing.T) {
		shell(t, t.TempDir(), `umask 077
			git clone --quiet "$1" .
			git tag v1.0.0
			TZ=Asia/Tokyo LC_ALL=C.UTF-8 ./dev release 1.0.0
			diff --recursive dist/1.0.0 "$2"`, checkout, dist+"/new")
	})

	for _, test := range []struct {
		name string
		run  func(t *testing.T, dist string)
	}{
		{"verify", testVerify}, {"apt", testApt}, {"dnf", testDnf}, {"archive", testArchive},
		{"programs", testPrograms}, {"chart", testChart}, {"arm64", testDemoOnARM},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(t, dist) })
	}
}

func TestReleaseRefuses(t *testing.T) {
	newKey(t)
	for script, want := range map[string]string{
		`./dev release v1.0.0`:                                     "write it like 1.2.3",
		`HOLDFAST_SIGNING_KEY= ./dev release 1.0.0`:                "set HOLDFAST_SIGNING_KEY",
		`DIST=$1 HOLDFAST_SIGNING_KEY=another ./dev release 1.0.0`: "exactly one secret key",
		`DIST=packaging ./dev release 1.0.0`:                       "is not empty",
	} {
		if out, err := tryShell("..", script, t.TempDir()); err == nil || !strings.Contains(out, want) {
			t.Errorf("%s: %v, want %q\n%s", script, err, want, out)
		}
	}
}

// newKey makes the test's commands sign with a new key.
func newKey(t *testing.T) {
	t.Setenv("GNUPGHOME", t.TempDir())
	t.Setenv("HOLDFAST_SIGNING_KEY", "test@example.org")
	t.Cleanup(func() { shell(t, ".", `gpgconf --kill gpg-agent`) })
	shell(t, ".", `chmod 700 "$GNUPGHOME"
		gpg --batch --passphrase '' --quick-generate-key test@example.org rsa3072 sign never`)
}

// user is a machine that has the files of two releases in /srv/old and /srv/new. As after a
// download, they have no subdirectories.
type user struct{ *chroot }

func newUser(t *testing.T, dist string) user {
	u := user{newChroot(t, "gpg", "dnf", "rpm")}
	shell(t, dist, `cp -r old new "$1/srv"; rm -r "$1"/srv/*/repodata "$1/etc/apt/sources.list"`, u.root)
	return u
}

// sh runs a script in the directory of a release.
func (u user) sh(release, script string) string {
	u.t.Helper()
	return u.run("sh", "-ec", "cd /srv/"+release+"\n"+script)
}

// refuses runs a script that must fail for the given reason, and must not install the program.
func (u user) refuses(release, script, reason string) {
	u.t.Helper()
	if out, err := u.try("sh", "-ec", "cd /srv/"+release+"\n"+script); err == nil || !strings.Contains(out, reason) {
		u.t.Errorf("%s: %v, want %q\n%s", script, err, reason, out)
	}
	u.has("/usr/bin/holdfast", false)
}

// tampered runs check while one bit of a file differs: in the last byte of a marker, or without a
// marker, in the middle.
func (u user) tampered(name, marker string, check func()) {
	u.t.Helper()
	original := readText(u.t, filepath.Join(u.root, name))
	changed := []byte(original)
	offset := len(original) / 2
	if marker != "" {
		offset = strings.Index(original, marker) + len(marker) - 1
	}
	changed[offset] ^= 1

	u.write(name, changed)
	check()
	u.write(name, []byte(original))
}

// runs checks the installed version.
func (u user) runs(version string) {
	u.t.Helper()
	contains(u.t, u.run("holdfast", "--version"), version+"\n")
}

// guide returns the commands of a section of the installation guide.
func guide(t *testing.T, section string) string {
	t.Helper()
	firstBlock := regexp.MustCompile("(?s)\n## " + section + "\n.*?```sh\n(.*?)```")
	match := firstBlock.FindStringSubmatch(readText(t, "../docs/guide/install.md"))
	if match == nil {
		t.Fatalf("the guide has no commands under %q", section)
	}
	return match[1]
}

func testVerify(t *testing.T, dist string) {
	user := newUser(t, dist)
	verify := guide(t, "Verify")
	out := user.sh("new", verify)
	for name := range strings.FieldsSeq(shell(t, dist+"/new", `ls --ignore 'SHA256SUMS*' --ignore repodata`)) {
		contains(t, out, "\n"+name+": OK\n")
	}

	user.tampered("/srv/new/holdfast-1.0.0.tgz", "", func() {
		user.refuses("new", verify, "holdfast-1.0.0.tgz: FAILED")
	})
	user.tampered("/srv/new/SHA256SUMS", "holdfast", func() { user.refuses("new", verify, "BAD signature") })

	if names := shell(t, dist, `ls old | grep '[^A-Za-z0-9._-]' || true`); names != "" {
		t.Errorf("GitHub would rename these files:\n%s", names)
	}
}

// lifeCycle takes an installed release candidate through an upgrade, a downgrade and a removal.
func (u user) lifeCycle(upgrade, downgrade, remove string) {
	u.t.Helper()
	const setting = "GOMEMLIMIT=1GiB\n"
	const data = "/var/lib/holdfast/identity/node.json"
	u.runs("1.0.0~rc1")
	u.write("/etc/holdfast/holdfast.env", []byte(setting))
	u.write(data, []byte("{}"))

	u.sh("new", upgrade)
	u.runs("1.0.0")
	contains(u.t, u.run("holdfast-aws", "--version"), "1.0.0\n")

	u.sh("old", downgrade)
	u.runs("1.0.0~rc1")
	contains(u.t, u.run("cat", "/etc/holdfast/holdfast.env"), setting)

	u.sh("old", remove)
	u.has("/usr/bin/holdfast", false)
	u.has("/usr/bin/holdfast-aws", false)
	u.has(data, true)
}

func testApt(t *testing.T, dist string) {
	user := newUser(t, dist)
	install := guide(t, "With apt")

	const forget = "rm -rf /var/lib/apt/lists/*\n"
	user.tampered("/srv/old/InRelease", "Origin: Holdfast", func() { user.refuses("old", forget+install, "BADSIG") })
	user.tampered("/srv/old/Packages", "highly", func() { user.refuses("old", forget+install, "Hash Sum mismatch") })
	user.tampered("/srv/old/holdfast_1.0.0-rc1_"+runtime.GOARCH+".deb", "", func() {
		user.refuses("old", forget+install, "Hash Sum mismatch")
	})

	user.sh("old", forget+install)
	user.has("/usr/share/doc/holdfast/licenses.txt", true)

	// The upgrade comes from a server that redirects to the newest release, as GitHub does.
	mux := http.NewServeMux()
	mux.HandleFunc("/latest/download/", func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "/new/"+path.Base(r.URL.Path), http.StatusFound)
	})
	mux.Handle("/", http.FileServer(http.Dir(user.root+"/srv")))
	server := httptest.NewServer(mux)
	defer server.Close()
	user.lifeCycle(
		strings.Replace(install, "file:$PWD", server.URL+"/latest/download", 1)+"apt-get install -y holdfast-aws",
		install+"apt-get install -y --allow-downgrades holdfast=1.0.0~rc1",
		"apt-get remove -y holdfast")

	user.has("/etc/holdfast/holdfast.env", true)
	user.run("apt-get", "purge", "-y", "holdfast")
	user.has("/etc/holdfast", false)
	user.has("/var/lib/holdfast/identity/node.json", true)
}

// baseSpec describes an RPM that tells dnf of the programs that Debian's packages have installed.
const baseSpec = `Name: base
Version: 1
Release: 1
Summary: the base system
License: none
BuildArch: noarch
Provides: system-release system-release(releasever) = 1 systemd coreutils grep util-linux /bin/sh
%description
%files
`

func testDnf(t *testing.T, dist string) {
	user := newUser(t, dist)
	install := guide(t, "With dnf")
	user.write("/root/base.spec", []byte(baseSpec))
	user.sh("old",
		"mkdir -p /etc/yum.repos.d; rpmbuild -bb /root/base.spec; rpm --install /root/rpmbuild/RPMS/noarch/*.rpm")

	const forget = "rm -rf /var/cache/dnf\n"
	rpm := strings.TrimSpace(user.sh("old", "ls $PWD/holdfast-1*.$(uname -m).rpm"))
	user.refuses("old", strings.Replace(install, "\n", "\necho >>repodata/repomd.xml\n", 1), "Bad GPG signature")
	user.tampered(rpm, "", func() { user.refuses("old", forget+install, "checksum") })

	user.sh("old", forget+install)
	contains(t, user.run("rpm", "--checksig", rpm), "digests signatures OK")
	user.has("/usr/share/licenses/holdfast/licenses.txt", true)

	user.lifeCycle(
		install+"dnf upgrade -y holdfast; dnf install -y holdfast-aws",
		install+"dnf downgrade -y holdfast",
		"dnf remove -y holdfast")
}

func testArchive(t *testing.T, dist string) {
	user := newUser(t, dist)
	install := strings.ReplaceAll(guide(t, "From the archive"), "amd64", runtime.GOARCH)
	user.sh("old", install)
	user.runs("1.0.0~rc1")

	user.write("/etc/holdfast/holdfast.yaml", []byte("# changed"))
	user.sh("new", install)
	user.runs("1.0.0")

	out := user.sh("new", `systemd-analyze verify --man=no holdfast.service
		stat --format '%U %a' /var/lib/holdfast
		cat /etc/holdfast/holdfast.yaml`)
	contains(t, out, "holdfast 750\n# changed")
	for _, name := range []string{
		"man/man8/holdfast.8.gz", "bash-completion/completions/holdfast", "doc/holdfast/licenses.txt",
	} {
		user.has("/usr/share/"+name, true)
	}
}

// testPrograms compares each program with its SBOM and licenses, and the image with the package.
func testPrograms(t *testing.T, dist string) {
	for _, arch := range []string{"amd64", "arm64"} {
		dir := t.TempDir()
		shell(t, dir, `for name in holdfast holdfast-csi; do
				mkdir $name
				tar -xOf "$1/${name}_1.0.0_$2.image.tar" --wildcards '*.tar.gz' | tar -xz -C $name
				tar -xOf "$1/${name}_1.0.0_$2.image.tar" manifest.json | grep "$name:1.0.0"
				cmp $name/licenses.txt "$1/${name}_1.0.0.licenses.txt"
			done
			dpkg-deb --extract "$1/holdfast-aws_1.0.0_$2.deb" holdfast-aws
			dpkg-deb --extract "$1/holdfast_1.0.0_$2.deb" deb
			cmp {deb,holdfast}/usr/bin/holdfast`, dist+"/new", arch)

		for _, program := range []string{"holdfast", "holdfast-aws", "holdfast-csi"} {
			binary := program + "/usr/bin/" + program
			prefix := dist + "/new/" + program + "_1.0.0"
			info := shell(t, dir, `go version -m "$1"`, binary)
			sbom := readText(t, prefix+"_"+arch+".cdx.json")
			licenses := readText(t, prefix+".licenses.txt")

			if !json.Valid([]byte(sbom)) {
				t.Errorf("the SBOM of %s is not JSON", program)
			}
			contains(t, info, "GOARCH="+arch, "\tdep\tgolang.org/x/sys\t")
			checksum := shell(t, dir, `sha256sum "$1"`, binary)[:64]
			contains(t, sbom, checksum, "pkg:golang/std@")
			contains(t, licenses, "==> Go/LICENSE", "==> Holdfast/LICENSE")

			// Only other projects' modules have checksums.
			for _, dep := range regexp.MustCompile(`\tdep\t(\S+)\t(\S+)\th1:`).FindAllStringSubmatch(info, -1) {
				module, version := dep[1], dep[2]
				contains(t, sbom, "pkg:golang/"+module+"@"+version)
				contains(t, licenses, "==> "+module+"/")
			}
			if program == "holdfast" {
				contains(t, sbom, "pkg:npm/preact@", "pkg:npm/htm@", "pkg:npm/uplot@")
				contains(t, licenses, "\nPreact", "\nhtm\n", "\nuPlot\n")
			}
		}
	}
}

func testChart(t *testing.T, dist string) {
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}

	out := shell(t, dist, `helm=("$1"/holdfast-test/helm-*/bin/helm)
		"$helm" show chart old/holdfast-1.0.0-rc1.tgz
		"$helm" template holdfast old/holdfast-1.0.0-rc1.tgz | grep image:`, cache)
	contains(t, out, "\nversion: 1.0.0-rc1\n", "example.org/storage/holdfast:1.0.0-rc1\n",
		"example.org/storage/holdfast-csi:1.0.0-rc1\n")
}

// emulate runs a script in namespaces in which the kernel starts arm64 programs with QEMU. Naming
// QEMU in the command would not cover the processes that the programs start. The host's binfmt_misc
// stays as it is, which needs Linux 6.7.
func emulate(t *testing.T, dir, script string, args ...string) string {
	t.Helper()
	const register = `mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
		echo ":arm64:M:18:\xb7\x00::$(command -v qemu-aarch64):" >/proc/sys/fs/binfmt_misc/register
		`
	args = append([]string{register + script}, args...)
	return shell(t, dir, `unshare --user --map-root-user --mount bash -euc "$1" bash "${@:2}"`, args...)
}

func testDemoOnARM(t *testing.T, dist string) {
	dir := t.TempDir()
	shell(t, dir, `tar -xzf "$1/new/holdfast_1.0.0_linux_arm64.tar.gz" --strip-components 1
		go version -m usr/bin/holdfast | grep GOARCH=arm64`, dist)
	// A short workload leaves the restarted node little to catch up with.
	out := emulate(t, dir, `usr/bin/holdfast demo --calm 1s -o json`)
	t.Log(out)
	contains(t, out, `"replicas_equal": true`)
}

// TestFormatsOnARM checks that arm64 reads and writes the same formats.
func TestFormatsOnARM(t *testing.T) {
	t.Log(emulate(t, "..", `GOARCH=arm64 go test -count 1 -vet off -timeout 30m -exec qemu-aarch64 "$@"`, emulated...))
}
