//go:build integration || docs

package docs

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// timeout bounds every wait. It is much longer than necessary.
const timeout = 2 * time.Minute

// addresses lists the machines that the documentation mentions. Machines with a node's name behave
// as if the package were installed.
var addresses = map[string]string{
	"a": "10.0.0.11", "b": "10.0.0.12", "c": "10.0.0.13", "d": "10.0.0.14", "e": "10.0.0.15", "w": "10.0.0.19",
	"client": "10.0.0.90", "admin": "10.0.0.91", "lb": "10.0.0.92",
}

// site is a set of machines on one network.
type site struct {
	t   testing.TB
	dir string // for the machines' files
	bin string // directory added to the machines' PATH

	mu       sync.Mutex
	machines map[string]*machine
}

// find returns the named machine, or nil if it does not exist yet.
func (s *site) find(name string) *machine {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.machines[name]
}

// list returns all machines.
func (s *site) list() []*machine {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.machines))
}

// machine has its own network, directories and host name.
type machine struct {
	site *site
	name string
	dir  string
	host *exec.Cmd // the process that holds the machine's namespaces

	mu     sync.Mutex
	node   *exec.Cmd // holdfast serve, while it runs
	second *exec.Cmd // holdfast node run-groups, if it was started
	watch  *exec.Cmd // holdfast-aws watch, while it runs
	done   chan error
}

// newSite creates an empty network. Machines are created when a command first runs on them.
func newSite(t testing.TB, dir, bin string) *site {
	t.Helper()
	s := &site{t: t, dir: dir, bin: bin, machines: map[string]*machine{}}
	s.must(os.MkdirAll(dir, 0o755))

	if _, err := netlink.LinkByName(bridge); err != nil {
		s.must(netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: bridge}}))
		bridgeLink, err := netlink.LinkByName(bridge)
		s.must(err)
		s.must(netlink.LinkSetUp(bridgeLink))
	}
	return s
}

const bridge = "br0"

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// machine returns the named machine, creating it if necessary.
func (s *site) machine(name string) *machine {
	s.t.Helper()
	if m := s.find(name); m != nil {
		return m
	}
	if addresses[name] == "" {
		s.t.Fatalf("there is no machine %q", name)
	}

	created := &machine{site: s, name: name, dir: filepath.Join(s.dir, name)}
	s.must(created.createDirs())

	created.host = exec.Command("/proc/self/exe")
	created.host.Env = append(os.Environ(), machineEnv+"="+name, "DIR="+created.dir)
	created.host.Stderr = os.Stderr
	created.host.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWUTS,
		Pdeathsig:  syscall.SIGKILL,
	}
	stdin, err := created.host.StdinPipe()
	s.must(err)
	stdout, err := created.host.StdoutPipe()
	s.must(err)
	s.must(created.host.Start())

	s.mu.Lock()
	s.machines[name] = created
	s.mu.Unlock()

	// The machine's process waits for its interface, configures it, and then answers.
	s.plugIn(created)
	_, err = io.WriteString(stdin, "the network is there\n")
	s.must(err)
	if line, err := bufio.NewReader(stdout).ReadString('\n'); err != nil {
		s.t.Fatalf("machine %s: got %q, %v; want it to report that it is ready", name, line, err)
	}
	return created
}

// plugIn gives a machine the interface eth0, which is connected to the bridge.
func (s *site) plugIn(m *machine) {
	s.t.Helper()
	attrs := netlink.NewLinkAttrs()
	attrs.Name = "to-" + m.name
	cable := &netlink.Veth{LinkAttrs: attrs, PeerName: "eth0", PeerNamespace: netlink.NsPid(m.host.Process.Pid)}
	s.must(netlink.LinkAdd(cable))

	link, err := netlink.LinkByName(attrs.Name)
	s.must(err)
	bridgeLink, err := netlink.LinkByName(bridge)
	s.must(err)
	s.must(netlink.LinkSetMaster(link, bridgeLink))
	s.must(netlink.LinkSetUp(link))
}

// dirs lists the directories that are private to each machine.
var dirs = map[string]string{
	"etc":  "/etc",
	"lib":  "/var/lib",
	"run":  "/run",
	"root": "/root",
	"srv":  "/srv",
	"mnt":  "/mnt",
}

// rootLine is in every machine's fstab(5). A machine cannot reboot without it.
const rootLine = "UUID=7a3c / ext4 defaults 0 1\n"

// createDirs creates the machine's directories.
func (m *machine) createDirs() error {
	for dir := range dirs {
		if err := os.MkdirAll(filepath.Join(m.dir, dir), 0o755); err != nil {
			return err
		}
	}

	var hosts strings.Builder
	hosts.WriteString("127.0.0.1 localhost\n10.0.0.50 files files.example.com\n")
	for name, addr := range addresses {
		fmt.Fprintf(&hosts, "%s %s %s.example.com\n", addr, name, name)
	}
	for name, text := range map[string]string{
		"etc/hosts":         hosts.String(),
		"etc/hostname":      m.name + "\n",
		"etc/nsswitch.conf": "hosts: files\n",
		"etc/passwd":        "root:x:0:0:root:/root:/bin/sh\n",
		"etc/group":         "root:x:0:\n",
		"etc/fstab":         rootLine,
	} {
		if err := os.WriteFile(filepath.Join(m.dir, name), []byte(text), 0o644); err != nil {
			return err
		}
	}

	// sd_booted(3) checks for this directory. Package cli then calls systemctl, which is a shim
	// here.
	for _, dir := range []string{"etc/holdfast", "lib/holdfast", "run/systemd/system"} {
		if err := os.MkdirAll(filepath.Join(m.dir, dir), 0o755); err != nil {
			return err
		}
	}
	return nil
}

// machineMain is the main function of a machine's process. It sets up the machine and runs until
// its standard input is closed.
func machineMain() error {
	name := os.Getenv(machineEnv)
	dir := os.Getenv("DIR")
	if err := unix.Sethostname([]byte(name)); err != nil {
		return fmt.Errorf("set the host name: %w", err)
	}

	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}
	for private, mountPoint := range dirs {
		if err := unix.Mount(filepath.Join(dir, private), mountPoint, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("mount %s: %w", mountPoint, err)
		}
	}

	// The test writes a line once eth0 exists.
	stdin := bufio.NewReader(os.Stdin)
	if _, err := stdin.ReadString('\n'); err != nil {
		return err
	}
	addr, err := netlink.ParseAddr(addresses[name] + "/24")
	if err != nil {
		return err
	}

	for _, device := range []string{"lo", "eth0"} {
		link, err := netlink.LinkByName(device)
		if err != nil {
			return fmt.Errorf("device %s: %w", device, err)
		}
		if device == "eth0" {
			if err := netlink.AddrAdd(link, addr); err != nil {
				return fmt.Errorf("add %v: %w", addr, err)
			}
		}
		if err := netlink.LinkSetUp(link); err != nil {
			return fmt.Errorf("set %s up: %w", device, err)
		}
	}

	// A machine finds its own address from its default route. Nothing is sent to the gateway.
	if err := netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP("10.0.0.1")}); err != nil {
		return fmt.Errorf("add a default route: %w", err)
	}

	fmt.Println("ready")
	_, err = io.Copy(io.Discard, stdin)
	return err
}

// command prepares a command to run on the machine.
func (m *machine) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	enter := []string{"-t", fmt.Sprint(m.host.Process.Pid), "-m", "-n", "-u", program}
	cmd := exec.CommandContext(ctx, "nsenter", append(enter, args...)...)
	cmd.Env = []string{
		"PATH=" + m.site.bin + ":/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root",
		"LANG=C.UTF-8",
		controlEnv + "=" + m.site.control(), nameEnv + "=" + m.name,
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 5 * time.Second
	return cmd
}

// start starts the node, as the unit would.
func (m *machine) start() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.node != nil {
		return nil
	}

	log, err := os.OpenFile(filepath.Join(m.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()

	unit := m.unit()
	cmd := m.command(context.Background(), unit[0], unit[1:]...)
	cmd.Stdout = log
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		return err
	}

	m.node = cmd
	m.done = make(chan error, 1)
	done := m.done
	go func() { done <- cmd.Wait() }()
	return m.ready()
}

// startGroups starts the machine's second service.
func (m *machine) startGroups() error {
	if m.second != nil && m.second.ProcessState == nil {
		return nil
	}

	log, err := os.Create(filepath.Join(m.dir, "groups.log"))
	if err != nil {
		return err
	}
	defer log.Close()

	m.second = m.command(context.Background(), "holdfast", "node", "run-groups", "--watchdog", "/run/none")
	m.second.Stdout = log
	m.second.Stderr = log
	return m.second.Start()
}

// endGroups stops the machine's second service, if it was started.
func (m *machine) endGroups() error {
	if m.second == nil {
		return nil
	}
	if err := m.second.Process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	return m.second.Wait()
}

// ready waits until the service is ready, as systemd does.
func (m *machine) ready() error {
	if m.name == "lb" {
		return nil
	}

	socket := fmt.Sprintf("/proc/%d/root/var/lib/holdfast/holdfast.sock", m.host.Process.Pid)
	deadline := time.Now().Add(timeout)
	for {
		conn, err := net.Dial("unix", socket)
		if err == nil {
			return conn.Close()
		}

		select {
		case err := <-m.done:
			m.node = nil
			return fmt.Errorf("the node on %s ended: %w", m.name, err)
		case <-time.After(10 * time.Millisecond): // there is no notification to wait for
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("the node on %s is not ready after %v: %w", m.name, timeout, err)
		}
	}
}

// balancer is the program that runs on machine lb.
const balancer = "haproxy"

// unit returns the command line of the machine's service.
func (m *machine) unit() []string {
	if m.name == "lb" {
		return []string{balancer, "-db", "-f", "/etc/haproxy/haproxy.cfg"}
	}
	return []string{"holdfast", "serve"}
}

// stop stops the node with SIGTERM, which must cause a clean exit, or with SIGKILL.
func (m *machine) stop(sig syscall.Signal) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.node == nil {
		return nil
	}

	if err := m.node.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	select {
	case err := <-m.done:
		m.node = nil
		if sig == syscall.SIGKILL {
			return nil
		}
		return err
	case <-time.After(timeout):
		return fmt.Errorf("the node on %s does not end", m.name)
	}
}

// restart stops the node, and starts it even if it did not exit cleanly.
func (m *machine) restart() error {
	stopErr := m.stop(syscall.SIGTERM)
	startErr := m.start()
	return errors.Join(stopErr, startErr)
}

// runs reports whether the node is running.
func (m *machine) runs() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.node != nil
}

// wipe simulates the loss of the machine's disks.
func (m *machine) wipe() error {
	if err := m.stop(syscall.SIGKILL); err != nil {
		return err
	}

	data := filepath.Join(m.dir, "lib", "holdfast")
	if err := os.RemoveAll(data); err != nil {
		return err
	}
	return os.Mkdir(data, 0o755)
}

// close stops all machines and their processes.
func (s *site) close() {
	// The groups' services end before the nodes, to which they report that everything has stopped.
	for _, m := range s.list() {
		if err := m.endGroups(); err != nil {
			s.t.Errorf("the groups of %s: %v", m.name, err)
		}
	}

	for _, m := range s.list() {
		if err := m.stop(syscall.SIGKILL); err != nil {
			s.t.Error(err)
		}
		if s.t.Failed() {
			s.t.Logf("log of %s:\n%s", m.name, m.log())
		}

		_ = m.host.Process.Kill()
		_ = m.host.Wait() // it was killed
		if link, err := netlink.LinkByName("to-" + m.name); err == nil {
			_ = netlink.LinkDel(link) // it may disappear with the namespace
		}
	}
}

// log returns the end of the node's log.
func (m *machine) log() string {
	const most = 4000
	text, err := os.ReadFile(filepath.Join(m.dir, "log"))
	if err != nil {
		return "none"
	}
	return string(text[max(0, len(text)-most):])
}

// control returns the socket on which shims request actions on a machine.
func (s *site) control() string { return filepath.Join(s.dir, "control") }

// serveShims handles requests from shims until the listener is closed.
func (s *site) serveShims(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		go s.answer(conn) // exits with the requesting shim, which the test waits for
	}
}

// answer handles one shim's request.
func (s *site) answer(conn net.Conn) {
	defer conn.Close()
	line, err := bufio.NewReader(conn).ReadString('\n')
	if err == nil {
		words := strings.Fields(line)
		err = s.change(s.find(words[0]), words[1], words[2:]...)
	}

	answer := "done"
	if err != nil {
		answer = err.Error()
	}
	_, _ = io.WriteString(conn, answer) // the shim fails if it gets no reply
}

// change applies an action to a machine.
func (s *site) change(target *machine, verb string, args ...string) error {
	if target == nil {
		return errors.New("there is no such machine")
	}

	switch verb {
	case "start":
		return target.start()
	case "stop":
		return target.stop(syscall.SIGTERM)
	case "restart":
		return target.restart()
	case "upgrade": // try-restart
		if !target.runs() {
			return nil
		}
		return target.restart()
	case "watch-start":
		return target.startWatch()
	case "watch-stop":
		target.stopWatch()
		return nil
	case "groups":
		return target.startGroups()
	case "ssh":
		return s.at(args[0], strings.Join(args[1:], " "))
	case "scp":
		return s.scp(target, args)
	case "lose":
		return target.stop(syscall.SIGKILL)
	case "wipe":
		return target.wipe()
	}
	return fmt.Errorf("unknown action %q", verb)
}

// scp copies a file between root's home directories. args are MACHINE:FILE and the new name.
func (s *site) scp(to *machine, args []string) error {
	name, file, ok := strings.Cut(args[0], ":")
	from := s.find(name)
	if !ok || from == nil || len(args) != 2 {
		return fmt.Errorf("scp %q: not known", args)
	}

	cmd := exec.Command("cp", filepath.Join(from.dir, "root", file), filepath.Join(to.dir, "root", args[1]))
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// at runs a command on the machine with the given address.
func (s *site) at(host, line string) error {
	for _, m := range s.list() {
		if host == addresses[m.name] {
			if out, err := m.command(context.Background(), "sh", "-c", line).CombinedOutput(); err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		}
	}
	return fmt.Errorf("there is no machine %s", host)
}
