//go:build clients

package lab

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/importer"
	"holdfast/internal/migrate/importer/exports"
	"holdfast/internal/migrate/importer/ganesha"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
)

// importCase is a configuration of another server. In its text, ~ is a directory of its own, NET
// is the network of both clients, and ONE is the first of them.
type importCase struct {
	name, text string
	// differs means that clients would notice the change, so that the import must ask.
	differs bool
}

var importClients = []string{"10.94.0.201", "10.94.0.202"}

// observe has several users of each client mount each path with each version. They create
// directories there and below, and try those of the others. It returns what happened.
func observe(t *testing.T, lab *Lab, server Export, paths []string) map[string]string {
	ctx := lab.Net.InHub(t.Context())
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()

	// Root has no other groups, which Ganesha would squash too. It can become any user anyway.
	users := []rpc.Auth{
		{UID: 4001, GID: 4000}, {}, {UID: 4002, GID: 0},
		{UID: 1, GID: 4003, Groups: []uint32{4000}}, {UID: 4004, GID: 4004, Groups: []uint32{0}},
		// Every machine knows that user 2 is in group 2, which its full list omits.
		{UID: 4005, GID: 2}, {UID: 2, GID: 4006, Groups: slices.Repeat([]uint32{4006}, rpc.MaxGroups)},
	}

	seen := map[string]string{}
	mounts := 0
	for _, from := range importClients {
		for _, version := range []string{"3", "4.1"} {
			for _, path := range paths {
				for _, user := range users {
					user.Flavor = rpc.AuthSys
					mounts++
					client, err := nfsclient.Mount(ctx, nfsclient.Config{
						Address:      server.Addr + ":2049",
						MountAddress: fmt.Sprint(server.Addr, ":", server.MountPort),
						From:         netip.MustParseAddr(from),
						Export:       path,
						Version:      version,
						Auth:         &user,
						Slots:        1,
						DialTimeout:  time.Minute,
					})
					if err != nil {
						continue
					}

					groups := slices.Compact(slices.Clone(user.Groups))
					key := fmt.Sprintf("%04d: %s, NFS %s, user %d:%d%v in %s",
						mounts, from, version, user.UID, user.GID, groups, path)
					seen[key] = observeDirectory(ctx, client, client.Root(), fmt.Sprint("top", mounts), user)
					if below, _, err := client.Lookup(ctx, client.Root(), "b"); err == nil {
						seen[key+", below in b"] = observeDirectory(ctx, client, below, fmt.Sprint("below", mounts),
							user)
					}
					_ = client.Close(ctx) // the server may not let this user end the session
				}
			}
		}
	}

	mustAll(t, ctx.Err())
	return seen
}

// observeDirectory describes what a user can do in a directory: create name in the subdirectories
// of some groups, create it in the directory itself, and list the directory.
func observeDirectory(
	ctx context.Context, client nfsclient.Client, dir nfsclient.Handle, name string, user rpc.Auth,
) string {
	var text string
	_, _ = client.Mkdir(ctx, dir, fmt.Sprint("group", user.GID), 0o070) // the first writer creates it
	for _, sub := range []string{"group0", "group2", "group4000"} {
		if handle, _, err := client.Lookup(ctx, dir, sub); err == nil {
			_, err = client.Mkdir(ctx, handle, name, 0o700)
			text += fmt.Sprintf("writes in %s: %t, ", sub, err == nil)
		}
	}

	if handle, err := client.Mkdir(ctx, dir, name, 0o777); err == nil {
		attrs, _ := client.GetAttr(ctx, handle)
		text += fmt.Sprintf("creates as %d:%d, ", attrs.UID, attrs.GID)
	}

	names := 0
	err := client.ReadDir(ctx, dir, false, func(nfsclient.DirEntry) error {
		names++
		return nil
	})
	if err == nil {
		text += fmt.Sprint("lists ", names)
	}
	return text
}

// firstObservedDifference describes the first difference between two results of observe, or
// returns "".
func firstObservedDifference(before, after map[string]string) string {
	keys := slices.Collect(maps.Keys(before))
	keys = slices.AppendSeq(keys, maps.Keys(after))
	slices.Sort(keys)

	for _, key := range keys {
		if before[key] != after[key] {
			return fmt.Sprintf("%s\nbefore: %s\nafter:  %s", key, before[key], after[key])
		}
	}
	return ""
}

// testImports serves each case with the other server, and its import with Holdfast. The import must
// ask for a decision exactly if the clients see a difference.
func testImports(
	t *testing.T,
	lab *Lab,
	source importer.Source,
	top string,
	cases []importCase,
	serve func(t *testing.T, text string) (Export, importer.Open),
) {
	node := formCluster(t, lab, ClusterOptions{Roles: DataNodes(1)}).Nodes[0]
	// There are too few privileged ports to let them linger.
	mustAll(t, lab.Net.Command(t.Context(), "sh", "-c", "echo 0 >/proc/sys/net/ipv4/tcp_max_tw_buckets").Run())
	for _, addr := range importClients {
		mustAll(t, lab.Net.Command(t.Context(), "ip", "addr", "add", addr+"/32", "dev", "lo").Run())
	}

	for i, test := range cases {
		t.Run(test.name, func(t *testing.T) {
			dir := fmt.Sprint(top, "/", i)
			text := strings.NewReplacer("~", dir, "NET", "10.94.0.0/24", "ONE", importClients[0]).Replace(test.text)
			old, open := serve(t, text)

			setup := new(importer.Setup)
			setup.Add("/etc/exports", source.Read("/etc/exports", []byte(text), open))
			spec, err := config.ParseSpec("cluster.yaml", []byte(command(t, node, "config", "show")))
			mustAll(t, err)
			volume := spec.Volume(clusterVolume)
			mustAll(t, setup.Check(volume.Clone()))
			result, asks := setup.File()

			imported := setup.Spec().Volumes[0]
			volume.Exports = imported.Exports
			volume.NFS4Root = imported.NFS4Root
			for i := range volume.Exports {
				volume.Exports[i].Mode = 0o777
			}

			file := filepath.Join(lab.Dir, "imported.yaml")
			mustAll(t, os.WriteFile(file, spec.YAML(), 0o644))
			command(t, node, "config", "apply", "-f", file, "--yes")

			paths := regexp.MustCompile(regexp.QuoteMeta(dir)+`[/\w]+`).FindAllString(text, -1)
			if volume.NFS4Root != "" {
				paths = append(paths, "/", "/b")
			}
			slices.Sort(paths)
			paths = slices.Compact(paths)
			want := observe(t, lab, old, paths)
			got := observe(t, lab, Export{Addr: clusterAddr, MountPort: 2049}, paths)

			difference := firstObservedDifference(want, got)
			t.Logf("%d observations; first difference: %s", len(want), difference)
			differs := difference != ""
			asked := asks > 0
			if len(want) == 0 || differs != test.differs || asked != test.differs {
				t.Errorf("got %d observations, want some; clients see a difference: %t, the import asks: "+
					"%t, want both %t\n%s", len(want), differs, asked, test.differs, result)
			}
		})
	}
}

func TestImportFromGanesha(t *testing.T) {
	t.Parallel()
	if reason := GaneshaMissing(); reason != "" {
		t.Fatalf("cannot run Ganesha: %s", reason)
	}

	lab := ForTest(t)
	id := 0
	export := func(path, pseudo, rest string) string {
		id++
		return fmt.Sprintf("EXPORT { Export_Id = %d; Path = ~%s; Pseudo = ~%s; FSAL { Name = VFS; } %s }\n",
			id, path, pseudo, rest)
	}
	client := func(clients, access string) string {
		return "CLIENT { Clients = " + clients + "; Access_Type = " + access + "; }"
	}
	one := func(rest string) string { return export("/a", "/a", rest) }

	const readWrite, readOnly = "Access_Type = RW;", "Access_Type = RO;"
	cases := []importCase{
		{"defaults", one(readWrite), false},
		{"no squashing", one(readWrite + "Squash = None;"), false},
		{"all squashed", one(readWrite + "Squash = All; Anonymous_Uid = 7; Anonymous_Gid = 8;"), false},
		{"root's ID squashed", one(readWrite + "Squash = Root_Id_Squash;"), false},
		{"first match", one(client("NET", "RO") + client("ONE", "RW")), false},
		{"narrow first", one(readOnly + client("ONE", "RW; Squash = None")), false},
		{"the rest denied", one(readWrite + client("ONE", "RW") + client("*", "None")), false},
		{"one denied", one(client("ONE", "None") + client("NET", "RW")), true},
		{"any address", one(client("0.0.0.0", "RW")), false},
		{"wildcard", one(client("10.94.0.*", "RW")), false},
		{"inherited", "EXPORT_DEFAULTS { Access_Type = RO; Squash = All; }" + one(client("ONE", "RW")), false},
		{"inherited clients", "EXPORT_DEFAULTS { " + client("ONE", "RW") + " }" + one(readOnly), true},
		{
			"two blocks of defaults",
			"EXPORT_DEFAULTS { Access_Type = RO; } EXPORT_DEFAULTS { Squash = All; }" + one(client("ONE", "RW")),
			true,
		},
		{
			"one ID twice",
			one(readWrite) + strings.Replace(export("/c", "/c", readWrite), fmt.Sprint(id), fmt.Sprint(id-1), 1),
			true,
		},
		{"no ID", one(readWrite) + "EXPORT { Path = ~/c; Pseudo = ~/c; FSAL { Name = VFS; } Access_Type = RW; }", true},
		{"no FSAL", one(readWrite) + "EXPORT { Export_Id = 999; Path = ~/c; Pseudo = ~/c; Access_Type = RW; }", true},
		{
			"no pseudo path",
			one(readWrite) + "EXPORT { Export_Id = 999; Path = ~/c; FSAL { Name = VFS; } Access_Type = RW; }",
			true,
		},
		{"rights by version", one(client("ONE", "RO; Protocols = 3") + client("ONE", "RW; Protocols = 4")), true},
		{"managed groups", one(readWrite + "Manage_Gids = true;"), true},
		{"another pseudo path", export("/a", "/p", readWrite), false},
		{"nested", one(readWrite) + export("/a/b", "/a/b", readWrite), false},
		{"nested for fewer", one(client("NET", "RW")) + export("/a/b", "/a/b", client("ONE", "RO")), true},
		{"nested for more", one(client("ONE", "RW")) + export("/a/b", "/a/b", client("NET", "RW")), true},
		{"nested with more rights", one(readOnly) + export("/a/b", "/a/b", readWrite), true},
		{"nested only on the disk", export("/a", "/all", readWrite) + export("/a/b", "/b", readWrite), true},
		{"nested only for clients", one(readWrite) + export("/c", "/a/b", readWrite), true},
		{"one path twice", one(client("ONE", "RO")) + one(client("NET", "RW")), true},
		{"one directory twice", export("/a", "/rw", readWrite) + export("/a", "/ro", readOnly), true},
	}
	for i := range cases {
		cases[i].text += "NFS_CORE_PARAM { Protocols = 3, 4; MNT_Port = 20048; Enable_NLM = false; " +
			"Enable_RQUOTA = false; Enable_UDP = false; Mount_Path_Pseudo = true; }\n"
	}

	host := 120
	testImports(t, lab, ganesha.Source{}, lab.Dir+"/old", cases,
		func(t *testing.T, text string) (Export, importer.Open) {
			for _, match := range regexp.MustCompile(
				`Path = (\S+);|Pseudo = (\S+/a/b);`).FindAllStringSubmatch(text, -1) {
				path := match[1] + match[2] // one of them is empty
				mustAll(t, os.MkdirAll(path, 0o755))
				mustAll(t, os.Chmod(path, 0o777))
			}

			host++ // the previous server may still have its ports
			server := Export{Addr: fmt.Sprint("10.94.0.", host), MountPort: 20048}
			dir := t.TempDir()
			netns, err := lab.Net.AddNode(fmt.Sprint("g", host), server.Addr)
			mustAll(t, err)

			text += fmt.Sprintf("NFSV4 { Graceless = true; RecoveryRoot = %q; Only_Numeric_Owners = true; "+
				"} NFS_KRB5 { Active_krb5 = false; }\n", dir)
			mustAll(t, os.WriteFile(dir+"/conf", []byte(text), 0o644))
			process, err := startProcess(lab.spawn, netns, "ganesha", dir+"/log", "unshare", "--pid", "--kill-child",
				"--mount-proc",
				"sh", "-c", ganeshaScript, "ganesha.nfsd", "-F", "-f", dir+"/conf", "-L", dir+"/log", "-p", dir+"/pid")
			mustAll(t, err)
			t.Cleanup(func() { mustAll(t, process.Kill()) })

			deadline := time.Now().Add(time.Minute)
			for !strings.Contains(process.tail(50), "NFS SERVER INITIALIZED") {
				if time.Now().After(deadline) {
					t.Fatalf("Ganesha did not start within a minute:\n%s", process.tail(20))
				}
				time.Sleep(20 * time.Millisecond)
			}
			return server, os.ReadFile
		})
}

func TestImportFromKnfsd(t *testing.T) {
	t.Parallel()
	needPrograms(t, "rpc.nfsd", "mkfs.ext4")
	lab := ForTest(t)
	machines, err := lab.BootMachines(t.Context(), 1, "nfsd")
	mustAll(t, err)
	guest := machines[0].Guest()

	// The machine's own root cannot be exported, which NFSv4 needs for the way to an export.
	sh(t, guest,
		`mkfs.ext4 -qF -N65536 -J size=16 -E nodiscard /dev/sda
		mount -o nobarrier /dev/sda /mnt; mount -t nfsd none /proc/fs/nfsd
		mkdir /run/pipes; mount -t rpc_pipefs none /run/pipes; nfsdcld -p /run/pipes
		for name in exports nfs.conf; do touch /run/$name; mount --bind /run/$name /etc/$name; done
		touch /var/lib/nfs/etab /var/lib/nfs/rmtab; rpcbind; rpc.nfsd --grace-time 10 8
		until grep -q Y /proc/fs/nfsd/v4_end_grace; do sleep .2; done`)

	cases := []importCase{
		{"defaults", "~/a ONE(rw) NET", false},
		{"squashing", "~/a NET(rw,all_squash,anonuid=7,anongid=8) ONE(rw,no_root_squash)", false},
		{"two networks", "~/a NET(rw) 10.94.0.0/16(ro)", false},
		{
			"options without effect",
			"~/a NET(rw,nocrossmnt,hide,wdelay,no_subtree_check,secure_locks,acl,no_pnfs)",
			false,
		},
		{"NFSv4 root", "~/a NET(rw,fsid=0)\n~/a/b NET(rw)", false},
		{"outside the NFSv4 root", "~/a NET(rw,fsid=0)\n~/c NET(rw)", false},
		{"NFSv4 root for one", "~/a ONE(rw,fsid=0) NET(rw)", true},
		{"NFSv4 root without a client", "~/a ONE(rw,fsid=0)\n~/c NET(rw)", true},
		{"nested", "~/a NET(rw)\n~/a/b NET(rw)", false},
		{"nested for fewer", "~/a NET(rw)\n~/a/b ONE(ro)", true},
		{"nested for more", "~/a ONE(rw)\n~/a/b NET(rw)", false},
		{"nested with more rights", "~/a NET(ro)\n~/a/b NET(rw)", true},
		{"nested with other IDs", "~/a NET(rw)\n~/a/b NET(rw,anonuid=7)", true},
		{"one fsid twice", "~/a NET(rw,fsid=7)\n~/c NET(ro,fsid=7)", true},
		{"managed groups", "~/a NET(rw) # manage-gids", true},
	}

	testImports(t, lab, exports.Source{}, "/old", cases, func(t *testing.T, text string) (Export, importer.Open) {
		conf := fmt.Sprintf("[mountd]\nmanage-gids=%t\n", strings.Contains(text, "manage-gids"))
		sh(t, guest, fmt.Sprintf(`echo '%s' >/etc/exports; echo '%s[exports]
			rootdir=/mnt' >/etc/nfs.conf; while read dir rest; do mkdir -pm 777 /mnt$dir; done </etc/exports
			[ ! -e /run/mountd ] || kill -9 $(cat /run/mountd); exportfs -ra
			rpc.mountd -F -p 20048 >/dev/null 2>&1 & echo $! >/run/mountd
		until ss -Hltn sport 20048 | grep -q .; do sleep .1; done; exportfs -f`, text, conf))
		return Export{Addr: machines[0].Addr, MountPort: 20048}, func(name string) ([]byte, error) {
			if name != "/etc/nfs.conf" {
				return nil, os.ErrNotExist
			}
			return []byte(conf), nil
		}
	})
}
