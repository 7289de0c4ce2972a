package repairs

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cli"
	"holdfast/test/clitest"
	"holdfast/test/hostdisk"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

var advisedCommand = regexp.MustCompile("`holdfast ([^`]*)`")

// follow runs the first command in a text on the machine a, after replacing pairs of words.
func follow(f *clitest.Fleet, text string, values ...string) string {
	f.T.Helper()
	match := advisedCommand.FindStringSubmatch(text)
	if match == nil {
		f.T.Fatalf("got the advice %q, want one with a holdfast command", text)
	}

	command := strings.NewReplacer(values...).Replace(match[1])
	return f.On("a")(cli.ExitOK, strings.Fields(command)...)
}

// remedy expects a single alert, and that its advice ends it.
func remedy(f *clitest.Fleet, code string, values ...string) {
	f.T.Helper()
	follow(f, f.AwaitAlerts(code)[0].Remedy, values...)
	f.AwaitAlerts()
}

func TestAdviceEndsAlerts(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		onA := site.On("a")
		site.CreateVolume()
		site.MustWrite(site.Mount("3", "/data"), "f", make([]byte, 1<<20))

		onA(cli.ExitOK, "standby", "b")
		remedy(site, "standby")

		onA(cli.ExitOK, "node", "maintenance", "on")
		remedy(site, "maintenance")

		onA(cli.ExitOK, "quota", "set", "v", "/data", "--size", "1100KiB")
		remedy(site, "export-quota", "SIZE", "1GiB")

		onA(cli.ExitOK, "quota", "set", "v", "/data", "--user", "0", "--files", "2")
		remedy(site, "owner-quota", "COUNT", "100")

		site.Kill(site.Machines["c"])
		clitest.Mentions(t, site.AwaitAlerts("node-silent")[0].Remedy, "Start")
		site.Start(site.Machines["c"])
		site.AwaitAlerts()

		site.Wipe("c")
		time.Sleep(70 * time.Second) // until then, it may only be restarting
		out := follow(site, site.AwaitAlerts("node-silent")[0].Remedy)
		joinCommand := regexp.MustCompile(`holdfast (join .*)`).FindStringSubmatch(out)[1]
		site.On("c")(cli.ExitOK, strings.Fields(joinCommand)...)
		site.AwaitAlerts()
	})
}

// TestMirrorAdvice fills a mirror's quota, and makes both sides writable. The other side is a
// second volume.
func TestMirrorAdvice(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "a").InitAndJoin()
		onA := site.On("a")
		site.CreateVolume("--copies", "1")
		site.MustWrite(site.Mount("3", "/data"), "f", seed.Bytes(t, 300<<10))

		onA(cli.ExitOK, "volume", "create", "far", "--copies", "1", "--address", "10.0.0.101/24", "--export", "/data",
			"--client", "*")
		onA(cli.ExitOK, "quota", "set", "far", "/data", "--size", "200KiB")
		site.Must(os.MkdirAll(site.Dir+"/secrets", 0o700))
		onA(cli.ExitOK, "cert", "create", "near", "--mirror", "--out", site.Dir+"/secrets/far.pem")
		onA(cli.ExitOK, "mirror", "set", "far", "/data", "--accept", "near")
		onA(cli.ExitOK, "mirror", "demote", "far", "/data")
		onA(cli.ExitOK, "mirror", "set", "v", "/data", "--to", site.Machines["a"].Peer, "--to-volume", "far",
			"--certificate-file", "far.pem", "--every", "10s", "--max-lag", "30s")

		clitest.Mentions(t, onA(cli.ExitFailed, "mirror", "sync", "v", "/data"), "exceed the quota")
		sides := site.AwaitAlerts("mirror-failed", "mirror-failed")
		clitest.Mentions(t, sides[1].Text, "cannot receive")
		follow(site, sides[1].Detail, "SIZE", "1GiB")
		follow(site, sides[0].Remedy)
		site.AwaitAlerts()

		onA(cli.ExitOK, "mirror", "promote", "far", "/data", "--force")
		sides = site.AwaitAlerts("mirror-failed", "mirror-failed")
		follow(site, sides[1].Detail)
		follow(site, sides[0].Remedy)
		site.AwaitAlerts()
	})
}

// TestBackupAdvice follows a job through a missing and a damaged repository, and into a new volume.
func TestBackupAdvice(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abw").InitAndJoin()
		dir := t.TempDir()
		onA := site.On("a")
		data := seed.Bytes(t, 344<<10)
		site.CreateVolume()
		site.MustWrite(site.Mount("3", "/data"), "f", data)

		set := []string{"backup", "set", "v", "job", "--repository"}
		clitest.Mentions(t, onA(cli.ExitFailed, append(set, dir+"/none")...), "does not exist")
		clitest.Mentions(t, onA(cli.ExitFailed, append(set, dir, "--key-file", "none")...),
			"put the file on each data node")
		onA(cli.ExitOK, append(set, dir, "--every", "1m", "--max-age", "70s", "--keep", "last=20")...)
		onA(cli.ExitOK, "backup", "run", "v")
		clitest.Mentions(t, onA(cli.ExitOK, "backup", "verify", "v"), "are intact")

		site.Must(os.Rename(dir, dir+".away"))
		time.Sleep(75 * time.Second)
		failed := site.AwaitAlerts("backup-failed")[0]
		clitest.Mentions(t, failed.Text, "no recent backup")
		site.Must(os.Rename(dir+".away", dir))
		follow(site, failed.Remedy)
		site.AwaitAlerts()

		onA(cli.ExitOK, append(set, dir, "--every", "24h", "--max-age", "48h")...)
		packs, _ := filepath.Glob(dir + "/packs/*")
		site.Must(os.Truncate(packs[0], 300<<10))
		clitest.Mentions(t, onA(cli.ExitFailed, "backup", "verify", "--repository", dir, "-o", "json"),
			`"intact": false`)
		clitest.Mentions(t, onA(cli.ExitFailed, "backup", "restore", "v", "--path", "/data/f", "--to", "/data/g"),
			"lost: 90112 bytes at offset 262144 of /data/g")
		site.MustRead(site.Mount("3", "/data"), "g", slices.Concat(data[:256<<10], make([]byte, 88<<10)))
		remedy(site, "backup-failed")
		clitest.Mentions(t, onA(cli.ExitFailed, "backup", "verify", "v"), "the newest backup can be restored")
		site.AwaitAlerts()
		clitest.Mentions(t, onA(cli.ExitOK, "backup", "list", "v"), "(damaged)")

		onA(cli.ExitOK, "backup", "remove", "v", "job")
		clitest.Mentions(t, onA(cli.ExitFailed, append(set, dir)...), "would delete")

		// A new volume of the same name takes the repository over.
		onA(cli.ExitOK, "volume", "delete", "v", "--yes=v")
		site.CreateVolume()
		refusal := onA(cli.ExitFailed, append(set, dir)...)
		clitest.Mentions(t, onA(cli.ExitFailed, append(set, dir, "--take-over")...), "is empty")
		onA(cli.ExitOK, "backup", "restore", "v", "--repository", dir)
		clitest.Mentions(t, onA(cli.ExitFailed, append(set, dir, "--take-over")...), "would delete", "--yes")

		follow(site, refusal, "--take-over", "--take-over --yes")
		onA(cli.ExitOK, "backup", "run", "v")
		site.AwaitAlerts()
		if left, _ := filepath.Glob(dir + "/format.*"); len(left) > 0 {
			t.Errorf("the checks have left %s in the repository, want nothing", left)
		}
	})
}

// TestSpaceAdvice fills the disks of two volumes. A snapshot is advised only if it frees enough.
func TestSpaceAdvice(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		onA := site.On("a")
		onA(cli.ExitUsage, "volume", "create", "v", "--address", site.Network+".100/24", "--reserve", "16MiB")
		site.CreateVolume("--reserve", "100MiB")
		onA(cli.ExitOK, "volume", "create", "w", "--address", site.Network+".101/24", "--reserve", "100MiB")
		mount := site.Mount("3", "/data")

		holdInSnapshot := func(name string) {
			site.MustWrite(mount, name, seed.Bytes(t, 10<<20))
			onA(cli.ExitOK, "snapshot", "create", "v", "/data", name)
			site.Must(mount.Remove(site.Context(), mount.Root(), name))
		}
		leaveFree := func(free uint64) {
			for range 2 { // the logs shrink in between
				for _, n := range site.Machines {
					n.Disk.Resize(nodetest.Usage(n.Dir+"/volumes") + free)
				}
				time.Sleep(15 * time.Second)
			}
		}
		deleteAdvised := func(code, name string, after ...string) {
			t.Helper()
			follow(site, site.AwaitAlerts(code)[0].Remedy, " "+name, " "+name+" --yes="+name)
			site.AwaitAlerts(after...)
		}

		holdInSnapshot("s1")
		holdInSnapshot("s2")
		leaveFree(60 << 20)
		clitest.Mentions(t, site.AwaitAlerts("volume-full")[0].String(),
			"volumes v and w: ", "Free 44 MiB on the file system")
		leaveFree(88 << 20)
		deleteAdvised("volume-full", "s2", "nearly-full")

		leaveFree(300 << 20)
		holdInSnapshot("s3")
		leaveFree(197 << 20)
		deleteAdvised("nearly-full", "s3")

		leaveFree(900 << 20)
		holdInSnapshot("s4")
		onA(cli.ExitOK, "volume", "set", "v", "--size", "11MiB")
		time.Sleep(5 * time.Second)
		deleteAdvised("size-limit", "s4")

		onA(cli.ExitOK, "volume", "set", "v", "--reserve", "1GiB")
		remedy(site, "volume-full")
	})
}

// TestFewerCopies keeps the leader's copy, unless its disk is full, and never that of a dead node.
func TestFewerCopies(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		onA := site.On("a")
		site.CreateVolume("--reserve", "100MiB")
		keeps := func(node, out string) {
			t.Helper()
			clitest.Mentions(t, out, "will be kept on "+node+",")
			time.Sleep(20 * time.Second)
			s, err := site.Machines["a"].API().Status(site.Context(), false)
			site.Must(err)
			if v := s.Volume("v"); v.Leader != node || len(v.Replicas) != 1 {
				t.Fatalf("want one copy on %s, got %+v", node, v)
			}
		}

		onA(cli.ExitOK, "move", "v", "--to", "b")
		file := filepath.Join(t.TempDir(), "cluster.yaml")
		oneCopy := strings.Replace(onA(cli.ExitOK, "config", "show"), "- name: v\n", "- name: v\n    copies: 1\n", 1)
		site.Must(os.WriteFile(file, []byte(oneCopy), 0o600))
		keeps("b", onA(cli.ExitOK, "config", "apply", "-f", file, "--yes"))

		onA(cli.ExitOK, "volume", "set", "v", "--copies", "3", "--prefer", "b,a")
		time.Sleep(20 * time.Second)
		full := site.Machines["a"]
		full.Disk.Resize(nodetest.Usage(full.Dir+"/volumes") + 60<<20)
		site.Kill(site.Machines["b"])
		time.Sleep(15 * time.Second)
		keeps("c", onA(cli.ExitOK, "volume", "set", "v", "--copies", "1"))
	})
}

// TestCrowdedDisksAllowMaintenance has disks that are 85 % full, which is no reason to refuse.
func TestCrowdedDisksAllowMaintenance(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		onA := site.On("a")
		site.CreateVolume()
		for _, n := range site.Machines {
			n.Disk.Crowd(85)
		}
		site.AwaitAlerts("space-low")

		status := onA(cli.ExitAttention, "status")
		clitest.Mentions(t, status, "% full)")
		if _, only := hostdisk.Crowded(status); !only {
			t.Errorf("got the status\n%s\nwant only the alert about other programs", status)
		}
		onA(cli.ExitOK, "move", "v", "--to", "b")
		onA(cli.ExitOK, "standby", "b")
	})
}
