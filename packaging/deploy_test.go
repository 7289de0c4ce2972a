//go:build deploy

package packaging

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/event"
	"holdfast/test/seed"
	"holdfast/test/uml"
)

// site is a network of Debian guests that accept SSH connections from its namespace.
type site struct {
	t      *testing.T
	dir    string
	netns  string
	debian *chroot
	image  string
	guests map[string]*exec.Cmd
}

// siteAddresses are the addresses that the files in deploy use.
var siteAddresses = map[string]string{"a": "10.0.0.11", "b": "10.0.0.12", "c": "10.0.0.13", "w": "10.0.0.19"}

// slowTiming suits guests that share a few CPUs.
const slowTiming = "--tick=200ms"

const addressService = `[Unit]
Wants=network.target
Before=network.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'ip link set vec0 up && ip address add $ADDRESS/24 dev vec0'
ExecStop=/bin/sh -c 'ip address flush dev vec0'
[Install]
WantedBy=multi-user.target
`

// newSite prepares a system without Holdfast. Change it before the first call of boot.
func newSite(t *testing.T, tools ...string) *site {
	for _, tool := range append(tools, uml.Program, "mke2fs", "ip", "ssh", "ssh-keygen") {
		if _, err := exec.LookPath(tool); err != nil {
			t.Fatalf("no %s here: `./dev setup deploy` installs it", tool)
		}
	}

	site := &site{
		t:      t,
		dir:    t.TempDir(),
		netns:  fmt.Sprintf("holdfast-site-%d-%s", os.Getpid(), t.Name()),
		guests: map[string]*exec.Cmd{},
		// debootstrap does not resolve virtual packages, so the provider of one is listed.
		debian: newChroot(t, "openssh-server", "cloud-init", "python3-cffi-backend", "curl", "dbus", "nfs-common"),
	}
	copyModules(t, site.debian, "tun")

	site.host("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", filepath.Join(site.dir, "key"))
	site.debian.write("/root/.ssh/authorized_keys", []byte(site.read(filepath.Join(site.dir, "key.pub"))))
	site.debian.write("/etc/systemd/system/address.service", []byte(addressService))
	site.debian.run("sh", "-ec", "systemctl enable address; rm /etc/hostname; : >/etc/machine-id; : >/etc/resolv.conf")
	site.write(
		"ssh.conf", fmt.Sprintf("User root\nIdentityFile %s/key\nStrictHostKeyChecking no\n"+
			"UserKnownHostsFile /dev/null\nLogLevel error\nBatchMode yes\nConnectTimeout 60\n"+
			"KexAlgorithms curve25519-sha256\n", site.dir))

	site.host("ip", "netns", "add", site.netns)
	t.Cleanup(func() { site.host("ip", "netns", "delete", site.netns) })
	site.host("ip", "netns", "exec", site.netns, "sh", "-ec",
		"ip link set lo up; ip link add br0 up type bridge; ip address add 10.0.0.90/24 dev br0")
	return site
}

func (s *site) read(path string) string {
	s.t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		s.t.Fatal(err)
	}
	return string(text)
}

func (s *site) write(name, text string) string {
	s.t.Helper()
	path := filepath.Join(s.dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		s.t.Fatal(err)
	}
	return path
}

// host runs a command on the host. The test stops if the command fails.
func (s *site) host(command ...string) {
	s.t.Helper()
	if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
		s.t.Fatalf("%q: %v\n%s", command, err, out)
	}
}

// command prepares a command that runs in the site's network namespace.
func (s *site) command(ctx context.Context, command ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "ip", append([]string{"netns", "exec", s.netns}, command...)...)
}

// boot starts machines with new system disks, in place of any that have the same names. Each keeps
// its data disk, /dev/ubdb.
func (s *site) boot(names ...string) {
	s.t.Helper()
	if s.image == "" {
		s.image = filepath.Join(s.dir, "root.img")
		s.host("mke2fs", "-q", "-t", "ext4", "-d", s.debian.root, s.image, "6G")
	}

	for _, name := range names {
		s.kill(name)
		s.host("rm", "-f", filepath.Join(s.dir, name+".cow"))
		s.powerOn(name)
	}
	for _, name := range names {
		s.await(name, "true")
	}
}

// powerOn starts the kernel of one machine, with the disks that it has.
func (s *site) powerOn(name string) {
	s.t.Helper()
	if s.guests[name] == nil {
		const plugIn = "ip tuntap add tap-$0 mode tap; ip link set tap-$0 master br0 up"
		s.host("ip", "netns", "exec", s.netns, "sh", "-ec", plugIn, name)
		s.t.Cleanup(func() { s.kill(name) })
	}
	s.kill(name)

	systemDisk := filepath.Join(s.dir, name+".cow")
	dataDisk := filepath.Join(s.dir, name+".data")
	s.host("truncate", "--size=4G", dataDisk)

	// Each boot has a directory of its own, because running kernels have the library open.
	argv, err := uml.Prepare(s.t.TempDir())
	if err != nil {
		s.t.Fatal(err)
	}

	address := siteAddresses[name]
	mac := "02:00:00:00:00:" + strings.TrimPrefix(address, "10.0.0.")
	argv = append(argv, "taskset", "-c", uml.Core(int(name[0])), uml.Program,
		"ubd0="+systemDisk+","+s.image, "ubd1="+dataDisk, "root=/dev/ubda", "rw",
		"mem=512M", "con=null", "con0=null,fd:1", "quiet", "uml_dir="+s.dir,
		"vec0:transport=tap,ifname=tap-"+name+",depth=128,gro=1,mac="+mac,
		"systemd.hostname="+name, "systemd.setenv=ADDRESS="+address, "systemd.default_timeout_start_sec=600")
	cmd := s.command(context.Background(), argv...)

	console, err := os.Create(filepath.Join(s.dir, name+".console"))
	if err != nil {
		s.t.Fatal(err)
	}
	cmd.Stdout = console
	cmd.Stderr = console
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}

	err = cmd.Start()
	console.Close()
	if err != nil {
		s.t.Fatal(err)
	}
	s.guests[name] = cmd
	go keepTicking(cmd.Process)
}

// kill cuts a machine's power. It waits for the kernel's helper processes, which lock the disks.
func (s *site) kill(name string) {
	cmd := s.guests[name]
	if cmd == nil || cmd.ProcessState != nil {
		return
	}

	group := -cmd.Process.Pid
	_ = syscall.Kill(group, syscall.SIGKILL) // it may have crashed
	_ = cmd.Wait()

	for range 50 {
		if gone := syscall.Kill(group, 0) != nil; gone {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (s *site) ssh(name, script string) (string, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Minute)
	defer cancel()

	cmd := s.command(ctx, "ssh", "-F", filepath.Join(s.dir, "ssh.conf"), siteAddresses[name], script)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// await repeats a script on a machine until it succeeds, and returns its output.
func (s *site) await(name, script string) string {
	s.t.Helper()
	deadline := time.Now().Add(8 * time.Minute)
	for {
		out, err := s.ssh(name, script)
		if err == nil {
			return out
		}

		if time.Now().After(deadline) {
			journal, _ := s.ssh(name, "journalctl --lines 80")
			console := s.read(filepath.Join(s.dir, name+".console"))
			if uml.Panicked(console) {
				s.t.Fatalf("%s has died: %s", name, uml.Cause(console))
			}
			s.t.Fatalf("%s# %s: still got %v, want success\n%s\n%s\n%s", name, script, err, out, journal, console)
		}
		time.Sleep(3 * time.Second)
	}
}

// healthy waits until nothing needs attention and the volume has the given members.
func (s *site) healthy(members ...string) *api.Status {
	s.t.Helper()
	out := s.await("b", "holdfast status -o json")
	var status api.Status
	if err := json.Unmarshal([]byte(out), &status); err != nil {
		s.t.Fatal(err)
	}

	volume := status.Volume("main")
	if volume == nil || !slices.Equal(slices.Sorted(slices.Values(volume.Members)), members) {
		s.t.Fatalf("the volume is %+v, want it on %q", volume, members)
	}
	return &status
}

// TestCloudInit boots three machines with the user data in deploy, and then replaces one, first
// with its data disk and then without.
func TestCloudInit(t *testing.T) {
	site := newSite(t)
	deb := buildPackage(t, "1.2.0").deb
	site.debian.write("/root/holdfast.deb", deb)

	packageURL := fmt.Sprintf("file:///root/holdfast.deb#%x", sha256.Sum256(deb))
	userData := strings.NewReplacer(
		"https://example.com/holdfast_1.2.0_amd64.deb#SHA256", packageURL,
		"FORM='", "FORM='"+slowTiming+" ",
		"DISK=''", "DISK=/dev/ubdb",
		"ENCRYPTED=no", "ENCRYPTED=yes",
		"  SECRET\n", "  "+hex.EncodeToString(seed.Bytes(t, 32))+"\n",
	).Replace(site.read("../deploy/cloud-init/node.yaml"))
	site.debian.write("/var/lib/cloud/seed/nocloud/user-data", []byte(userData))
	site.debian.write("/var/lib/cloud/seed/nocloud/meta-data", []byte("instance-id: test\n"))
	site.debian.write("/etc/cloud/cloud.cfg.d/99-test.cfg", []byte(
		"datasource_list: [NoCloud]\nnetwork: {config: disabled}\ncloud_init_modules: [write-files]\n"+
			"cloud_config_modules: [runcmd]\ncloud_final_modules: [scripts-user]\n"))

	const done = "test -e /etc/holdfast/setup.done && findmnt /var/lib/holdfast"
	site.boot("c", "b", "a")
	for name := range site.guests {
		site.await(name, done)
	}
	first := site.healthy("a", "b", "c").NodeNamed("a").ID
	site.await("a", "holdfast status | grep '^main .* declared$'")

	site.await("b", "holdfast volume set main --size 1GiB")
	site.boot("a")
	site.await("a", done)
	if got := site.healthy("a", "b", "c").NodeNamed("a").ID; got != first {
		t.Errorf("with its disk, the new machine is node %d, want node %d as before", got, first)
	}

	site.kill("a")
	site.host("rm", filepath.Join(site.dir, "a.data"))
	site.boot("a")
	site.await("a", "journalctl --unit holdfast-setup | grep -e '--replace a'")
	site.await("b", "holdfast-setup --replace a")
	site.await("a", done)
	if got := site.healthy("a", "b", "c").NodeNamed("a").ID; got == first {
		t.Errorf("without its disk, the new machine is still node %d, want a new number", got)
	}
	if config := site.await("a", "holdfast config show"); !strings.Contains(config, "size: 1GiB") {
		t.Errorf("a new machine undid a change: want size: 1GiB, got:\n%s", config)
	}
}

var changedCount = regexp.MustCompile(`(?m)^(\w+) +: ok=\d+ +changed=(\d+)`)

// play runs the playbook in deploy, and returns the machines that it changed.
func (s *site) play(args ...string) (changed string) {
	s.t.Helper()
	start := time.Now()
	const vars = `{"ansible_become": false, "ansible_python_interpreter": "/usr/bin/python3", ` +
		`"holdfast_form_flags": ["` + slowTiming + `"]}`
	cmd := s.command(s.t.Context(), "ansible-playbook", "site.yaml", "--inventory=inventory.yaml", "--timeout=120",
		"--ssh-common-args=-F "+filepath.Join(s.dir, "ssh.conf"), "--extra-vars", vars)
	cmd.Args = append(cmd.Args, args...)
	cmd.Dir = "../deploy/ansible"
	cmd.Env = append(os.Environ(), "LC_ALL=C.UTF-8", "HOME="+s.dir, "ANSIBLE_SSH_CONTROL_PATH="+s.dir+"/%%h")

	out, err := cmd.CombinedOutput()
	if err != nil {
		s.t.Fatalf("ansible-playbook: %v\n%s", err, out)
	}

	for _, match := range changedCount.FindAllStringSubmatch(string(out), -1) {
		machine, count := match[1], match[2]
		if count != "0" {
			changed += machine
		}
	}
	s.t.Logf("the playbook changed %q in %v", changed, time.Since(start).Round(time.Second))
	return changed
}

// TestAnsible forms a cluster with the example inventory, repeats that, and then adds a node while
// it upgrades the others.
func TestAnsible(t *testing.T) {
	site := newSite(t, "ansible-playbook")
	site.debian.write("/etc/cloud/cloud-init.disabled", nil)
	release := func(version string) string {
		deb := site.write("holdfast_"+version+".deb", string(buildPackage(t, version).deb))
		return fmt.Sprintf(`--extra-vars={"holdfast_packages": [%q]}`, deb)
	}
	old := release("1.1.0~rc1")
	next := release("1.1.0")

	site.boot("a", "b", "w")
	if got := site.play(old); got != "abw" {
		t.Errorf("the first run changed the machines %q, want abw", got)
	}
	site.healthy("a", "b", "w")

	if got := site.play(old); got != "" {
		t.Errorf("the second run changed the machines %q, want none", got)
	}

	site.boot("c")
	inventory := site.write("more.yaml", "holdfast: {hosts: {c: {ansible_host: 10.0.0.13, holdfast_zone: rack4}}}\n")
	grown := []string{next, "--inventory=" + inventory, `--extra-vars={"holdfast_settings": {"health": ":7421"}}`}
	site.play(grown...)
	if got := site.play(grown...); got != "" {
		t.Errorf("the run after the upgrade changed the machines %q, want none", got)
	}
	site.await("a", "curl -s 10.0.0.12:7421/health/main")

	site.await("b", "holdfast node remove w") // three data nodes need no witness
	for _, n := range site.healthy("a", "b", "c").Nodes {
		if !strings.HasSuffix(n.Release, "1.1.0") || n.Standby || n.Zone == "" {
			t.Errorf("a node after the upgrade: got %+v, want release 1.1.0, a zone, and no standby", n)
		}
	}

	// The events show that only one node at a time was out of service.
	stepNames := map[string]string{
		"is in standby:":          "out",
		"now runs release":        "upgraded",
		"is no longer in standby": "back",
	}
	var steps []string
	for line := range strings.Lines(site.await("b", "holdfast events -n 0 -o json")) {
		var e event.Event
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Fatal(err)
		}
		for text, step := range stepNames {
			if e.Kind == event.Node && strings.HasPrefix(e.Text, text) {
				steps = append(steps, e.Node+" "+step)
			}
		}
	}

	const want = "a out, a upgraded, a back, b out, b upgraded, b back, w out, w upgraded, w back"
	if got := strings.Join(steps, ", "); got != want {
		t.Errorf("the steps of the upgrade: got %q, want %q", got, want)
	}
}
