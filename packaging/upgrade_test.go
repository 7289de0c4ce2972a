//go:build packaging

package packaging

import (
	"strings"
	"testing"

	"holdfast/test/compat"
)

// TestUpgradeKeepsEditedFiles goes from each release to the others, on machines whose settings have
// been edited or deleted. The package managers have no input, so a question fails the test.
func TestUpgradeKeepsEditedFiles(t *testing.T) {
	releases := map[string]packages{
		"1.0.0": releasedPackages(t, "1.0.0", compat.Release10),
		"1.1.0": releasedPackages(t, "1.1.0", compat.Release11),
		"1.2.0": buildPackage(t, "1.2.0"),
	}
	const (
		edit   = "echo 'cache: 512MiB' >>/etc/holdfast/holdfast.yaml; echo A=1 >>/etc/holdfast/holdfast.env"
		remove = "rm /etc/holdfast/holdfast.env; echo 'cache: 512MiB' >/etc/holdfast/holdfast.yaml"
		show   = "tail -n +1 /etc/holdfast/holdfast.yaml /etc/holdfast/holdfast.env 2>&1 || true"
	)

	installers := map[string]func(debian *chroot, version string){
		"deb": func(debian *chroot, version string) {
			debian.write("/root/holdfast.deb", releases[version].deb)
			debian.run("apt-get", "install", "-y", "--allow-downgrades", "--no-install-recommends",
				"/root/holdfast.deb")
		},
		"rpm": func(debian *chroot, version string) {
			debian.write("/root/holdfast.rpm", releases[version].rpm)
			debian.rpm("--upgrade", "--oldpackage", "holdfast.rpm")
		},
	}

	for _, test := range []struct{ kind, change, versions string }{
		{"deb", edit, "1.0.0 1.2.0 1.0.0 1.2.0 1.1.0 1.2.0"},
		{"deb", edit, "1.1.0 1.2.0 1.0.0 1.1.0"},
		{"deb", edit, "1.2.0 1.1.0 1.2.0"}, // a node that has joined during the upgrade
		{"deb", remove, "1.0.0 1.2.0 1.1.0"},
		{"rpm", edit, "1.0.0 1.2.0 1.0.0 1.2.0 1.1.0"},
	} {
		t.Run(test.kind+" "+test.versions, func(t *testing.T) {
			debian := newChroot(t)
			install := installers[test.kind]
			versions := strings.Fields(test.versions)
			install(debian, versions[0])
			debian.run("sh", "-ec", test.change)
			want := debian.run("sh", "-c", show)

			for _, version := range versions[1:] {
				install(debian, version)
				if got := debian.run("holdfast", "--version"); !strings.Contains(got, version) {
					t.Fatalf("the program says %q, want release %s", got, version)
				}
				if got := debian.run("sh", "-c", show); got != want {
					t.Fatalf("with release %s, the settings are:\n%s\nwant them unchanged:\n%s", version, got, want)
				}
				debian.run("holdfast", "serve", "--check")
			}
		})
	}
}
