//go:build programs

package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"holdfast/test/lab/work"
	"holdfast/test/manual"
)

// programGuide is a cluster and some guests that follow the manual's page about a program.
type programGuide struct {
	t       *testing.T
	cluster *Cluster
	guests  map[string]*Guest // by their names in the page's prompts

	// environment has further variables for root's scripts, as arguments of env.
	environment string

	toLab, toPage *strings.Replacer
}

// programRoot gives a guest a writable copy of this machine's files, so that a page's commands can
// use Debian's own paths and configuration. The copy is mounted over the guest's real root, because
// a process in a chroot cannot create a user namespace.
const programRoot = `insmod %s/kernel/fs/overlayfs/overlay.ko
cd /mnt
mkdir upper work root
mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work root root
cd root
mkdir -p /dev/shm /dev/pts
ln -s /proc/self/fd /dev/fd
for dir in proc sys dev; do mount --bind /$dir $dir; done
for dir in run mnt srv home; do mount -t tmpfs -o mode=755 none $dir; done
for dir in tmp var/tmp dev/shm; do mount -t tmpfs none $dir; done
mount -t devpts none dev/pts
# The pages add users of their own.
sed -Ei '/^[^:]*:[^:]*:[0-9]{4}:/d' etc/passwd etc/group
: >etc/fstab
: >etc/resolv.conf
mount --no-canonicalize --rbind . /proc/1/root`

// startProgramGuide starts three nodes and the named machines. In the page, the machines have the
// addresses from 10.0.0.71 on.
func startProgramGuide(t *testing.T, machines ...string) *programGuide {
	t.Helper()
	l := ForTest(t)
	guests, err := l.StartGuests(t.Context(), len(machines), "mem=1G")
	mustAll(t, err)
	cluster := formCluster(t, l, ClusterOptions{Roles: DataNodes(3)})
	mustAll(t, AwaitGuests(t.Context(), guests))

	toLab := []string{
		"10.0.0.50", clusterAddr,
		"10.0.0.0/24", "10.94.0.0/24",
		// ./dev setup has installed the packages, and the guests have no systemd.
		"apt install", "dpkg-query --list",
		"systemctl restart smbd", "/etc/init.d/smbd restart",
		"systemctl restart dovecot", "/etc/init.d/dovecot restart",
	}
	toPage := []string{clusterAddr, "10.0.0.50"}
	hosts := "127.0.0.1 localhost\n"
	for i, guest := range guests {
		pageAddr := fmt.Sprintf("10.0.0.%d", 71+i)
		toLab = append(toLab, pageAddr, guest.Addr)
		toPage = append(toPage, guest.Addr, pageAddr)
		hosts += guest.Addr + " " + machines[i] + "\n"
	}

	guide := &programGuide{
		t:       t,
		cluster: cluster,
		guests:  make(map[string]*Guest),
		toLab:   strings.NewReplacer(toLab...),
		toPage:  strings.NewReplacer(toPage...),
	}
	modules, err := moduleDir()
	mustAll(t, err)
	for i, name := range machines {
		guide.guests[name] = guests[i]
		sh(t, guests[i], fmt.Sprintf(programRoot, modules))
		guide.run(name, fmt.Sprintf("hostname %s; echo '%s' >/etc/hosts", name, hosts))
	}
	return guide
}

func programQuote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

// try runs a script at a prompt, such as "files" or "alice@files". The prompt "a" is a node, which
// runs only holdfast.
func (g *programGuide) try(prompt, script string) (output string, code int) {
	g.t.Helper()
	script = g.toLab.Replace(script)
	if prompt == "a" {
		words := strings.Fields(strings.ReplaceAll(script, "'", ""))
		return g.toPage.Replace(command(g.t, g.cluster.Nodes[0], words[1:]...)), 0
	}

	shell := "env HOME=/root " + g.environment + " bash -o pipefail -ec " + programQuote(script)
	machine := prompt
	if user, rest, ok := strings.Cut(prompt, "@"); ok {
		machine = rest
		shell = "setpriv --reset-env --init-groups --reuid " + user + " --regid " + user +
			" bash -o pipefail -ec " + programQuote("cd; "+script)
	}

	ctx, cancel := context.WithTimeout(g.t.Context(), 2*longWait)
	defer cancel()
	const marker = "\nexit code of the script: "
	args := work.ShellArgs{Script: "set +e; nsenter --target 1 --mount " + shell + "; printf '" + marker + "%d' $?"}
	if err := g.guests[machine].Run(ctx, "shell", args, &output); err != nil {
		g.t.Fatalf("%s# %s: %v", prompt, script, err)
	}

	output, status, _ := strings.Cut(output, marker)
	code, err := strconv.Atoi(status)
	mustAll(g.t, err)
	return g.toPage.Replace(output), code
}

// run is like try for a script that must succeed.
func (g *programGuide) run(prompt, script string) string {
	g.t.Helper()
	output, code := g.try(prompt, script)
	if code != 0 {
		g.t.Fatalf("%s# %s: got exit code %d, want 0\n%s", prompt, script, code, output)
	}
	return strings.TrimSpace(output)
}

// expect checks the whole output of a script. The check of a page's output ignores numbers.
func (g *programGuide) expect(prompt, script, want string) {
	g.t.Helper()
	if got := g.run(prompt, script); got != want {
		g.t.Errorf("%s# %s: got %q, want %q", prompt, script, got, want)
	}
}

// await repeats a script until it succeeds.
func (g *programGuide) await(prompt, script string) {
	g.t.Helper()
	deadline := time.After(longWait)
	for {
		output, code := g.try(prompt, script)
		if code == 0 {
			return
		}

		select {
		case <-deadline:
			g.t.Fatalf("%s# %s: still got exit code %d, want 0\n%s", prompt, script, code, output)
		case <-time.After(500 * time.Millisecond):
		}
	}
}

// follow runs all steps of a page in docs/how-to.
func (g *programGuide) follow(page string) {
	g.t.Helper()
	steps, err := manual.Read(filepath.Join("../../docs/how-to", page))
	mustAll(g.t, err)

	for _, step := range steps {
		if step.Directive != "" {
			g.direct(&step)
			continue
		}

		prompt := step.Machine
		if step.User != "" {
			prompt = step.User + "@" + step.Machine
		}
		output, code := g.try(prompt, step.Command)
		if code != step.Code {
			g.t.Fatalf("%s: got exit code %d, want %d\n%s", &step, code, step.Code, output)
		}
		if err := step.Check(output); err != nil {
			g.t.Errorf("%s: %v", &step, err)
		}
	}
}

// direct carries out the directive "on PROMPT SCRIPT" or "until PROMPT SCRIPT".
func (g *programGuide) direct(step *manual.Step) {
	g.t.Helper()
	verb, rest, _ := strings.Cut(step.Directive, " ")
	prompt, script, _ := strings.Cut(rest, " ")
	switch verb {
	case "lab": // tells test/docs to leave the page to this package
	case "on":
		g.run(prompt, script)
	case "until":
		g.await(prompt, script)
	default:
		g.t.Fatalf("%s: unknown directive", step)
	}
}

// install copies a script from testdata/programs to a machine, as a command of the same name.
func (g *programGuide) install(machine, name string) {
	g.t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata/programs", name))
	mustAll(g.t, err)
	g.run(machine, fmt.Sprintf("printf %%s %s | install /dev/fd/0 /usr/bin/%s", programQuote(string(text)), name))
}

// awaitGrowth waits until a file has ten more lines.
func (g *programGuide) awaitGrowth(machine, file string) {
	g.t.Helper()
	g.await(machine, "test -e "+file)
	lines := g.run(machine, "wc -l <"+file)
	g.await(machine, fmt.Sprintf("tail %[1]s; test $(wc -l <%[1]s) -ge $((%[2]s + 10))", file, lines))
}

// withoutLeader kills the leader, and starts that node again only when check has returned.
func (g *programGuide) withoutLeader(check func()) {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(g.t.Context(), longWait)
	defer cancel()

	leader := awaitHealthy(g.t, g.cluster)
	heal, err := g.cluster.Lose(ctx, leader, LossKill)
	mustAll(g.t, err)
	_, err = g.cluster.AwaitLeader(ctx, leader)
	mustAll(g.t, err)

	check()
	mustAll(g.t, heal())
}
