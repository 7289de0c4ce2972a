//go:build long

package importer_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"holdfast/internal/nfs/export"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

// randomExports returns an exports file for directories below dir, in all notations of exports(5).
func randomExports(seed uint64, dir string) string {
	random := rand.New(rand.NewPCG(seed, 0))
	pick := func(from ...string) string { return from[random.IntN(len(from))] }
	options := func(least int) string {
		var all []string
		for range least + random.IntN(5) {
			option := pick("ro", "rw", "rw", "root_squash", "no_root_squash", "all_squash", "no_all_squash",
				"secure", "insecure", "anonuid=7", "anonuid=-2", "anongid=8", "anongid=010", "sync", "async",
				"no_subtree_check", "fsid=4", "sec=sys", "sec=none", "crossmnt")
			all = append(all, option)
		}
		return strings.Join(all, ",")
	}

	text := "# a comment\n"
	for range 1 + random.IntN(3) {
		text += fmt.Sprintf(pick("%s/a", "%s/a/", "%s/b", `"%s/c d"`, `%s/c\040d`), dir)
		for range 1 + random.IntN(3) {
			if random.IntN(5) == 0 {
				text += " -" + options(1)
			}
			text += pick(" ", "\t", " \\\n  ")
			text += pick("*", "10.1.2.3", "10.1.2.0/24", "10.1.2.9/255.255.255.0", "10.1.0.0/16", "10.2.0.0/16",
				"10.1.2.3/32", "0.0.0.0/0", "fd00::/64", "fd00::7")
			if random.IntN(6) > 0 {
				text += "(" + options(0) + ")"
			}
		}
		text += pick("\n", "\n", " # more\n")
	}
	return text
}

// rights is what a client may do with an export. The zero value means no access.
type rights struct {
	admitted, writes, insecure bool
	squash                     exportfs.SquashMode
	uid, gid                   uint32
}

// kernelRights returns a client's rights according to the table that exportfs writes for mountd.
// The table is sorted by precedence, and has all options in a canonical form.
func kernelRights(t *testing.T, etab, path string, client netip.Addr) rights {
	for line := range strings.Lines(etab) {
		dir, entry, _ := strings.Cut(strings.TrimSpace(line), "\t")
		match, list, _ := strings.Cut(strings.TrimSuffix(entry, ")"), "(")
		dir = filepath.Clean(strings.ReplaceAll(dir, `\040`, " "))

		network, err := netip.ParsePrefix(strings.Replace(match, "255.255.255.0", "24", 1))
		inNetwork := err == nil && network.Contains(client)
		matches := match == "*" || match == client.String() || inNetwork
		if dir == path && matches {
			return etabRights(t, list)
		}
	}
	return rights{}
}

// etabRights returns the rights that a list of options in that table gives to AUTH_SYS.
func etabRights(t *testing.T, list string) rights {
	// General options come first, followed by those of each security flavor.
	general, flavors, _ := strings.Cut(list, ",sec=")
	var own []string
	for flavor := range strings.SplitSeq(flavors, ",sec=") {
		words := strings.Split(flavor, ",")
		if names := strings.Split(words[0], ":"); slices.Contains(names, "sys") {
			own = words[1:]
			break
		}
		own = slices.Concat(words[1:], []string{"all_squash"}) // AUTH_NONE has no users
	}

	got := rights{
		admitted: true,
		writes:   slices.Contains(own, "rw"),
		insecure: slices.Contains(own, "insecure"),
		squash:   exportfs.SquashNone,
	}
	if slices.Contains(own, "all_squash") {
		got.squash = exportfs.SquashAll
	} else if slices.Contains(own, "root_squash") {
		got.squash = exportfs.SquashRoot
	}

	anonymous := map[string]*uint32{"anonuid": &got.uid, "anongid": &got.gid}
	for option := range strings.SplitSeq(general, ",") {
		name, value, _ := strings.Cut(option, "=")
		if id := anonymous[name]; id != nil {
			number, err := strconv.ParseInt(value, 10, 64)
			if err != nil {
				t.Fatalf("%s is %q in the options %s, want a number", name, value, list)
			}
			*id = uint32(number)
		}
	}
	return got
}

// holdfastRights returns a client's rights according to Holdfast's table of exports.
func holdfastRights(table *export.Table, path string, client netip.Addr) rights {
	isPath := func(r exportfs.Rule) bool { return r.Export == exportfs.ID(path) }
	rules := table.Rules(client)
	i := slices.IndexFunc(rules, isPath)
	if i < 0 {
		return rights{}
	}

	rule, _ := rules[i].For(rpc.AuthSys) // the files have only sec=sys and sec=none, which both admit it
	unprivileged := netip.AddrPortFrom(client, 2000)
	return rights{
		admitted: true,
		writes:   !rule.ReadOnly,
		insecure: slices.ContainsFunc(table.RulesFrom(unprivileged), isPath),
		squash:   rule.Squash,
		uid:      rule.AnonUID,
		gid:      rule.AnonGID,
	}
}

// isolatedExportfs runs exportfs on $1/exports and prints its table. It hides the machine's own
// configuration and state, so it must run in new mount and network namespaces.
const isolatedExportfs = `set -e
mount -t tmpfs none /var/lib/nfs; touch /var/lib/nfs/etab
mount -t tmpfs none /proc/fs; mkdir /proc/fs/nfsd
echo 0x3feff 0xf >/proc/fs/nfsd/export_features # as in Linux 6.1: "secure" is per flavor
mount --bind "$1/etc" /etc
exportfs -ra >&2 || true
cat /var/lib/nfs/etab`

// TestExportfs imports generated exports files. If the importer asks for no decision, each client
// must get the same rights as from the kernel server's exportfs.
func TestExportfs(t *testing.T) {
	if _, err := exec.LookPath("exportfs"); err != nil || os.Geteuid() != 0 {
		t.Fatal("needs root, and exportfs: apt-get install nfs-kernel-server")
	}

	dir := t.TempDir()
	for _, name := range []string{"etc", "a", "b", "c d"} {
		if err := os.Mkdir(filepath.Join(dir, name), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	const files = 1000
	compared := 0
	for seed := range uint64(files) {
		text := randomExports(seed, dir)
		spec, result, asks := single("exports", text).parse(t)
		if asks > 0 {
			continue
		}
		compared++

		if err := os.WriteFile(filepath.Join(dir, "etc/exports"), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		var warnings strings.Builder
		cmd := exec.Command("unshare", "--mount", "--net", "sh", "-c", isolatedExportfs, "sh", dir)
		cmd.Stderr = &warnings
		etab, err := cmd.Output()
		if err != nil {
			t.Fatalf("%v: %s", err, &warnings)
		}

		list, err := spec.Volumes[0].Table()
		if err != nil {
			t.Fatalf("listing the imported exports failed: %v\n%s", err, result)
		}
		table := export.NewTable(nil)
		if err := table.Set(list); err != nil {
			t.Fatalf("setting the imported exports failed: %v\n%s", err, result)
		}

		for _, name := range []string{"a", "b", "c d"} {
			for _, addr := range []string{
				"10.1.2.3", "10.1.2.4", "10.1.9.9", "10.2.0.1", "192.0.2.1", "fd00::7", "fd00::8", "fd01::1",
			} {
				path := filepath.Join(dir, name)
				client := netip.MustParseAddr(addr)
				got := holdfastRights(table, path, client)
				want := kernelRights(t, string(etab), path, client)
				if got != want {
					t.Fatalf("seed %d: %s for %s: got %+v, want %+v as from exportfs\n%s\n%s\n%s\n%s",
						seed, name, addr, got, want, text, etab, &warnings, result)
				}
			}
		}
	}

	t.Logf("compared %d of %d files; the others need a decision", compared, files)
	if compared < files/4 {
		t.Errorf("%d files were compared, want at least %d", compared, files/4)
	}
}
