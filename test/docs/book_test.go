//go:build integration || docs

package docs

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// book runs the documentation's commands.
type book struct {
	t    *testing.T
	dir  string
	bin  string
	site *site
	ln   net.Listener
	made int
	// seen holds values that earlier commands printed and later commands need.
	seen map[string]string
	// vpc is nil unless the machines are EC2 instances.
	vpc *vpc
}

// secrets matches the values that the reader must copy from earlier output. Each key is the
// placeholder used in the documentation.
var secrets = map[string]*regexp.Regexp{
	"hf1-...": regexp.MustCompile(`--token (hf1-\S+)`),
	"SERIAL":  regexp.MustCompile(`holdfast cert revoke ([0-9a-f]+)`),
	"TOKEN":   regexp.MustCompile(`The token (\S+) can be used once`),
}

// fresh replaces all machines with new machines.
func (b *book) fresh() {
	b.t.Helper()
	b.close()
	b.made++
	b.site = newSite(b.t, filepath.Join(b.dir, fmt.Sprint(b.made)), b.bin)
	b.seen = map[string]string{}
	ln, err := net.Listen("unix", b.site.control())
	if err != nil {
		b.t.Fatal(err)
	}
	b.ln = ln
	go b.site.serveShims(ln)
}

func (b *book) close() {
	if b.vpc != nil {
		b.vpc.close()
		b.vpc = nil
	}
	if b.site != nil {
		b.ln.Close()
		b.site.close()
		b.site = nil
	}
}

// direct executes a directive, which describes something that happens without a command:
//
//	fresh           replace all machines
//	lose MACHINE    kill the machine's process
//	wipe MACHINE    also destroy its disks
//	form a b w      replace all machines, and form a cluster of these with the
//	volume main; w is a witness
//	files a DIR     create user files in a directory on a machine
//	on a COMMAND    run a command to set up a precondition or a fault
//	until a COMMAND wait until the command succeeds
//	nas DIR a b     mount the same storage at a directory on these machines
//	disk DEVICE a b attach a shared disk with an empty file system
//	aws VERB ...    act in a model of AWS; see (*book).aws
//
// A page that starts with "lab TEST" needs separate kernels, and that test in test/lab follows it.
func (b *book) direct(d string) error {
	words := strings.Fields(d)
	switch words[0] {
	case "aws":
		return b.aws(words[1], words[2:])
	case "disk":
		return b.disk(words[1], words[2:])
	case "nas":
		return b.nas(words[1], words[2:])
	case "on", "until":
		return b.run(&step{machine: words[1], command: strings.SplitN(d, " ", 3)[2], awaited: words[0] == "until"})
	case "fresh":
		b.fresh()
		return nil
	case "form":
		b.fresh()
		return b.form(words[1:])
	case "files":
		dir := words[2]
		code, out, err := b.runLine(b.site.machine(words[1]), "mkdir -m 1777 "+dir+" && cp -r /etc "+dir)
		if code != 0 {
			err = fmt.Errorf("make files: %s, %w", out, err)
		}
		return err
	}
	return b.site.change(b.site.machine(words[1]), words[0])
}

// nas mounts one directory on several machines.
func (b *book) nas(at string, machines []string) error {
	line := fmt.Sprintf("mkdir -p %[1]s %[2]s && /bin/mount --bind %[1]s %[2]s", filepath.Join(b.site.dir, "nas"), at)
	for _, m := range machines {
		if err := b.run(&step{machine: m, command: line}); err != nil {
			return err
		}
	}
	return nil
}

// form creates a cluster.
func (b *book) form(machines []string) error {
	lines := []step{{machine: "a", command: "holdfast init --cluster office"}}
	for _, m := range machines[1:] {
		role := ""
		if m == "w" {
			role = " --role witness"
		}
		lines = append(lines, step{machine: "a", command: "holdfast node add" + role}, step{machine: m, command: "holdfast join 10.0.0.11:7420 --token hf1-..."})
	}
	lines = append(lines,
		step{machine: "a", command: "holdfast volume create main --address 10.0.0.50/24 --export /data --mode 0777 --client '10.0.0.0/24:rw'"},
		step{machine: "a", command: "holdfast status"})
	for i := range lines {
		if err := b.run(&lines[i]); err != nil {
			return fmt.Errorf("%s: %w", lines[i].command, err)
		}
	}
	return nil
}

// run runs a command. Like a real reader, it retries a read-only command for a while until the
// result matches the documentation.
func (b *book) run(s *step) error {
	line := s.command
	if b.vpc == nil { // keep a busy machine from causing elections, unless pauses are measured
		line = strings.Replace(line, "holdfast init", "holdfast init --tick 100ms", 1)
	}
	for name, value := range b.seen {
		line = strings.ReplaceAll(line, name, value)
	}
	m := b.site.machine(s.machine)
	words := strings.Fields(line)
	again := s.awaited || (len(words) > 1 && words[0] == "holdfast" && (words[1] == "status" || strings.HasPrefix(s.command, "holdfast volume check") || strings.HasPrefix(words[1], "--node"))) || words[0] == "curl"
	for deadline := time.Now().Add(timeout); ; {
		code, out, err := b.runLine(m, line)
		if err == nil && (code == s.code || (code == 3 && words[1] == "doctor")) {
			for name, pattern := range secrets {
				if found := pattern.FindStringSubmatch(out); found != nil {
					b.seen[name] = found[1]
				}
			}
			if testing.Verbose() {
				b.t.Logf("%v\n%s", s, out)
			}
			return checkDrillWaits(out)
		}
		if !again || err != nil || time.Now().After(deadline) {
			return fmt.Errorf("exit code %d instead of %d (%v):\n%s", code, s.code, err, out)
		}
		time.Sleep(100 * time.Millisecond) // polling interval
	}
}

// waited matches the client wait time in a drill's output.
var waited = regexp.MustCompile(`the client waited ([0-9]+) ms`)

// checkDrillWaits returns an error if a move in a drill's output kept the client waiting. Here the
// client runs on a node, and its connections must be woken like any others, long before its
// own timeout.
func checkDrillWaits(out string) error {
	for _, found := range waited.FindAllStringSubmatch(out, -1) {
		if ms, err := strconv.Atoi(found[1]); err != nil || ms > 30_000 {
			return fmt.Errorf("a planned move took too long: %s", found[0])
		}
	}
	return nil
}

// runLine runs a command line in a shell. A command that runs indefinitely is interrupted once it
// has printed something.
func (b *book) runLine(m *machine, line string) (code int, out string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*timeout)
	defer cancel()
	follows := strings.Contains(line, "--watch") || strings.Contains(line, "--follow")
	if follows {
		line = "exec " + line // otherwise the shell would be interrupted too
	}
	cmd := m.command(ctx, "sh", "-c", "cd /root || exit\n"+line)
	var text, progress bytes.Buffer
	cmd.Stdout, cmd.Stderr = &text, &text // one pipe
	if follows {
		// A second signal could arrive after the command has stopped handling them.
		cmd.Stdout = &interrupter{w: &text, f: sync.OnceFunc(func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) })}
		cmd.Stderr = &progress
	}
	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		return 0, "", err
	}
	return cmd.ProcessState.ExitCode(), text.String() + progress.String(), ctx.Err()
}

// interrupter calls f when something is written.
type interrupter struct {
	w *bytes.Buffer
	f func()
}

func (i *interrupter) Write(p []byte) (int, error) {
	defer i.f()
	return i.w.Write(p)
}

// follow runs the commands of some pages on new machines.
func follow(t *testing.T, pages ...string) {
	b, texts := &book{t: t, dir: t.TempDir(), bin: os.Getenv(hubEnv)}, documents(t)
	defer b.close()
	b.fresh()
	for _, page := range pages {
		all, err := steps(page, texts[page])
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range all {
			if s.directive != "" {
				err = b.direct(s.directive)
			} else {
				err = b.run(&s)
			}
			if err != nil {
				t.Fatalf("%v: %v", &s, err)
			}
		}
	}
}
