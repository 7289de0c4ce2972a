//go:build clients

package lab

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/base/platform"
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

// inHub is a platform whose connections start in the lab's hub.
type inHub struct {
	platform.Platform
	net *Network
}

func (h inHub) Dial(ctx context.Context, network, address string, d net.Dialer) (c net.Conn, err error) {
	err = inNamespace(h.net.hub, func() error {
		c, err = d.DialContext(ctx, network, address)
		return err
	})
	return c, err
}

// observe has several users of each client mount each path with each version. They create
// directories there and below, and try those of the others. It returns what happened.
func observe(t *testing.T, l *Lab, server Export, paths []string) map[string]string {
	ctx, cancel := context.WithTimeout(platform.With(t.Context(), inHub{platform.OS, l.Net}), 2*time.Minute)
	defer cancel()
	// Root has no other groups, which Ganesha would squash too. It can become any user anyway.
	users := []rpc.Auth{
		{UID: 4001, GID: 4000}, {}, {UID: 4002, GID: 0},
		{UID: 1, GID: 4003, Groups: []uint32{4000}}, {UID: 4004, GID: 4004, Groups: []uint32{0}},
		// Every machine knows that user 2 is in group 2, which its full list omits.
		{UID: 4005, GID: 2}, {UID: 2, GID: 4006, Groups: slices.Repeat([]uint32{4006}, rpc.MaxGroups)},
	}
	seen := map[string]string{}
	visit := func(c nfsclient.Client, dir nfsclient.Handle, name string, user rpc.Auth) (text string) {
		_, _ = c.Mkdir(ctx, dir, fmt.Sprint("group", user.GID), 0o070) // the first writer creates it
		for _, sub := range []string{"group0", "group2", "group4000"} {
			if h, _, err := c.Lookup(ctx, dir, sub); err == nil {
				_, err = c.Mkdir(ctx, h, name, 0o700)
				text += fmt.Sprintf("writes in %s: %t, ", sub, err == nil)
			}
		}
		if h, err := c.Mkdir(ctx, dir, name, 0o777); err == nil {
			a, _ := c.GetAttr(ctx, h)
			text += fmt.Sprintf("creates as %d:%d, ", a.UID, a.GID)
		}
		names := 0
		if c.ReadDir(ctx, dir, false, func(nfsclient.DirEntry) error { names++; return nil }) == nil {
			text += fmt.Sprint("lists ", names)
		}
		return text
	}
	mounts := 0
	for _, from := range importClients {
		for _, version := range []string{"3", "4.1"} {
			for _, path := range paths {
				for _, user := range users {
					user.Flavor = rpc.AuthSys
					mounts = mounts + 1
					c, err := nfsclient.Mount(ctx, nfsclient.Config{
						Address: server.Addr + ":2049", MountAddress: fmt.Sprint(server.Addr, ":", server.MountPort), From: netip.MustParseAddr(from),
						Export: path, Version: version, Auth: &user, Slots: 1, DialTimeout: time.Minute,
					})
					if err != nil {
						continue
					}
					key := fmt.Sprintf("%04d: %s, NFS %s, user %d:%d%v in %s", mounts, from, version, user.UID, user.GID, slices.Compact(slices.Clone(user.Groups)), path)
					seen[key] = visit(c, c.Root(), fmt.Sprint("top", mounts), user)
					if h, _, err := c.Lookup(ctx, c.Root(), "b"); err == nil {
						seen[key+", below in b"] = visit(c, h, fmt.Sprint("below", mounts), user)
					}
					_ = c.Close(ctx) // the server may not let this user end the session
				}
			}
		}
	}
	mustAll(t, ctx.Err())
	return seen
}

// testImports serves each case with the other server, and its import with Holdfast. The import must
// ask for a decision exactly if the clients see a difference.
func testImports(t *testing.T, l *Lab, source importer.Source, top string, cases []importCase, serve func(t *testing.T, text string) (Export, importer.Open)) {
	n := formCluster(t, l, ClusterOptions{Roles: DataNodes(1)}).Nodes[0]
	// There are too few privileged ports to let them linger.
	mustAll(t, l.Net.Command(t.Context(), "sh", "-c", "echo 0 >/proc/sys/net/ipv4/tcp_max_tw_buckets").Run())
	for _, addr := range importClients {
		mustAll(t, l.Net.Command(t.Context(), "ip", "addr", "add", addr+"/32", "dev", "lo").Run())
	}
	for i, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			dir := fmt.Sprint(top, "/", i)
			text := strings.NewReplacer("~", dir, "NET", "10.94.0.0/24", "ONE", importClients[0]).Replace(c.text)
			old, open := serve(t, text)
			setup := new(importer.Setup)
			setup.Add("/etc/exports", source.Read("/etc/exports", []byte(text), open))
			spec, err := config.ParseSpec("cluster.yaml", []byte(command(t, n, "config", "show")))
			mustAll(t, err)
			v := spec.Volume(clusterVolume)
			mustAll(t, setup.Check(v.Clone()))
			result, asks := setup.File()
			imported := setup.Spec().Volumes[0]
			v.Exports = imported.Exports
			v.NFS4Root = imported.NFS4Root
			for i := range v.Exports {
				v.Exports[i].Mode = 0o777
			}
			file := filepath.Join(l.Dir, "imported.yaml")
			mustAll(t, os.WriteFile(file, spec.YAML(), 0o644))
			command(t, n, "config", "apply", "-f", file, "--yes")

			paths := regexp.MustCompile(regexp.QuoteMeta(dir)+`[/\w]+`).FindAllString(text, -1)
			if v.NFS4Root != "" {
				paths = append(paths, "/", "/b")
			}
			paths = slices.Compact(slices.Sorted(slices.Values(paths)))
			want := observe(t, l, old, paths)
			got := observe(t, l, Export{Addr: clusterAddr, MountPort: 2049}, paths)
			difference := ""
			for _, key := range slices.Sorted(slices.Values(slices.AppendSeq(slices.Collect(maps.Keys(want)), maps.Keys(got)))) {
				if want[key] != got[key] && difference == "" {
					difference = fmt.Sprintf("%s\nbefore: %s\nafter:  %s", key, want[key], got[key])
				}
			}
			t.Logf("%d observations; first difference: %s", len(want), difference)
			if len(want) == 0 || (difference != "") != c.differs || (asks > 0) != c.differs {
				t.Errorf("%d decisions, and a difference is expected: %t\n%s", asks, c.differs, result)
			}
		})
	}
}

func TestImportFromGanesha(t *testing.T) {
	t.Parallel()
	if reason := GaneshaMissing(); reason != "" {
		t.Fatal(reason)
	}
	l, id := ForTest(t), 0
	export := func(path, pseudo, rest string) string {
		id++
		return fmt.Sprintf("EXPORT { Export_Id = %d; Path = ~%s; Pseudo = ~%s; FSAL { Name = VFS; } %s }\n", id, path, pseudo, rest)
	}
	client := func(clients, access string) string {
		return "CLIENT { Clients = " + clients + "; Access_Type = " + access + "; }"
	}
	one := func(rest string) string { return export("/a", "/a", rest) }
	const rw, ro = "Access_Type = RW;", "Access_Type = RO;"
	cases := []importCase{
		{"defaults", one(rw), false},
		{"no squashing", one(rw + "Squash = None;"), false},
		{"all squashed", one(rw + "Squash = All; Anonymous_Uid = 7; Anonymous_Gid = 8;"), false},
		{"root's ID squashed", one(rw + "Squash = Root_Id_Squash;"), false},
		{"first match", one(client("NET", "RO") + client("ONE", "RW")), false},
		{"narrow first", one(ro + client("ONE", "RW; Squash = None")), false},
		{"the rest denied", one(rw + client("ONE", "RW") + client("*", "None")), false},
		{"one denied", one(client("ONE", "None") + client("NET", "RW")), true},
		{"any address", one(client("0.0.0.0", "RW")), false},
		{"wildcard", one(client("10.94.0.*", "RW")), false},
		{"inherited", "EXPORT_DEFAULTS { Access_Type = RO; Squash = All; }" + one(client("ONE", "RW")), false},
		{"inherited clients", "EXPORT_DEFAULTS { " + client("ONE", "RW") + " }" + one(ro), true},
		{"two blocks of defaults", "EXPORT_DEFAULTS { Access_Type = RO; } EXPORT_DEFAULTS { Squash = All; }" + one(client("ONE", "RW")), true},
		{"one ID twice", one(rw) + strings.Replace(export("/c", "/c", rw), fmt.Sprint(id), fmt.Sprint(id-1), 1), true},
		{"no ID", one(rw) + "EXPORT { Path = ~/c; Pseudo = ~/c; FSAL { Name = VFS; } Access_Type = RW; }", true},
		{"no FSAL", one(rw) + "EXPORT { Export_Id = 999; Path = ~/c; Pseudo = ~/c; Access_Type = RW; }", true},
		{"no pseudo path", one(rw) + "EXPORT { Export_Id = 999; Path = ~/c; FSAL { Name = VFS; } Access_Type = RW; }", true},
		{"rights by version", one(client("ONE", "RO; Protocols = 3") + client("ONE", "RW; Protocols = 4")), true},
		{"managed groups", one(rw + "Manage_Gids = true;"), true},
		{"another pseudo path", export("/a", "/p", rw), false},
		{"nested", one(rw) + export("/a/b", "/a/b", rw), false},
		{"nested for fewer", one(client("NET", "RW")) + export("/a/b", "/a/b", client("ONE", "RO")), true},
		{"nested for more", one(client("ONE", "RW")) + export("/a/b", "/a/b", client("NET", "RW")), true},
		{"nested with more rights", one(ro) + export("/a/b", "/a/b", rw), true},
		{"nested only on the disk", export("/a", "/all", rw) + export("/a/b", "/b", rw), true},
		{"nested only for clients", one(rw) + export("/c", "/a/b", rw), true},
		{"one path twice", one(client("ONE", "RO")) + one(client("NET", "RW")), true},
		{"one directory twice", export("/a", "/rw", rw) + export("/a", "/ro", ro), true},
	}
	for i := range cases {
		cases[i].text += "NFS_CORE_PARAM { Protocols = 3, 4; MNT_Port = 20048; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; Mount_Path_Pseudo = true; }\n"
	}
	host := 120
	testImports(t, l, ganesha.Source{}, l.Dir+"/old", cases, func(t *testing.T, text string) (Export, importer.Open) {
		for _, m := range regexp.MustCompile(`Path = (\S+);|Pseudo = (\S+/a/b);`).FindAllStringSubmatch(text, -1) {
			mustAll(t, os.MkdirAll(m[1]+m[2], 0o755), os.Chmod(m[1]+m[2], 0o777))
		}
		host++ // the previous server may still have its ports
		at, dir := Export{Addr: fmt.Sprint("10.94.0.", host), MountPort: 20048}, t.TempDir()
		netns, err := l.Net.AddNode(fmt.Sprint("g", host), at.Addr)
		mustAll(t, err)
		text += fmt.Sprintf("NFSV4 { Graceless = true; RecoveryRoot = %q; Only_Numeric_Owners = true; } NFS_KRB5 { Active_krb5 = false; }\n", dir)
		mustAll(t, os.WriteFile(dir+"/conf", []byte(text), 0o644))
		p, err := startProcess(l.spawn, netns, "ganesha", dir+"/log", "unshare", "--pid", "--kill-child", "--mount-proc",
			"sh", "-c", ganeshaScript, "ganesha.nfsd", "-F", "-f", dir+"/conf", "-L", dir+"/log", "-p", dir+"/pid")
		mustAll(t, err)
		t.Cleanup(func() { mustAll(t, p.Kill()) })
		for deadline := time.Now().Add(time.Minute); !strings.Contains(p.tail(50), "NFS SERVER INITIALIZED"); time.Sleep(20 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatal(p.tail(20))
			}
		}
		return at, os.ReadFile
	})
}

func TestImportFromKnfsd(t *testing.T) {
	t.Parallel()
	needPrograms(t, "rpc.nfsd", "mkfs.ext4")
	l := ForTest(t)
	machines, err := l.BootMachines(t.Context(), 1, "nfsd")
	mustAll(t, err)
	g := machines[0].Guest()
	// The machine's own root cannot be exported, which NFSv4 needs for the way to an export.
	sh(t, g, `mkfs.ext4 -qF -N65536 -J size=16 -E nodiscard /dev/sda; mount -o nobarrier /dev/sda /mnt; mount -t nfsd none /proc/fs/nfsd
		mkdir /run/pipes; mount -t rpc_pipefs none /run/pipes; nfsdcld -p /run/pipes
		for name in exports nfs.conf; do touch /run/$name; mount --bind /run/$name /etc/$name; done
		touch /var/lib/nfs/etab /var/lib/nfs/rmtab; rpcbind; rpc.nfsd --grace-time 10 8
		until grep -q Y /proc/fs/nfsd/v4_end_grace; do sleep .2; done`)
	testImports(t, l, exports.Source{}, "/old", []importCase{
		{"defaults", "~/a ONE(rw) NET", false},
		{"squashing", "~/a NET(rw,all_squash,anonuid=7,anongid=8) ONE(rw,no_root_squash)", false},
		{"two networks", "~/a NET(rw) 10.94.0.0/16(ro)", false},
		{"options without effect", "~/a NET(rw,nocrossmnt,hide,wdelay,no_subtree_check,secure_locks,acl,no_pnfs)", false},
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
	}, func(t *testing.T, text string) (Export, importer.Open) {
		conf := fmt.Sprintf("[mountd]\nmanage-gids=%t\n", strings.Contains(text, "manage-gids"))
		sh(t, g, fmt.Sprintf(`echo '%s' >/etc/exports; echo '%s[exports]
			rootdir=/mnt' >/etc/nfs.conf; while read dir rest; do mkdir -pm 777 /mnt$dir; done </etc/exports
			[ ! -e /run/mountd ] || kill -9 $(cat /run/mountd); exportfs -ra
			rpc.mountd -F -p 20048 >/dev/null 2>&1 & echo $! >/run/mountd; until ss -Hltn sport 20048 | grep -q .; do sleep .1; done; exportfs -f`, text, conf))
		return Export{Addr: machines[0].Addr, MountPort: 20048}, func(name string) ([]byte, error) {
			if name != "/etc/nfs.conf" {
				return nil, os.ErrNotExist
			}
			return []byte(conf), nil
		}
	})
}
