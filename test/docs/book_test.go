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

	"holdfast/test/hostdisk"
	"holdfast/test/manual"
)

// book runs the documentation's commands.
type book struct {
	t    *testing.T
	dir  string
	bin  string
	site *site
	// listener accepts the requests of the site's shims.
	listener net.Listener
	// sitesMade counts the sites so far, to give each a directory of its own.
	sitesMade int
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
	"TOKEN":   regexp.MustCompile(`Its ID is (\w+)`),
}

// fresh replaces all machines with new machines.
func (b *book) fresh() {
	b.t.Helper()
	b.close()

	b.sitesMade++
	b.site = newSite(b.t, filepath.Join(b.dir, fmt.Sprint(b.sitesMade)), b.bin)
	b.seen = map[string]string{}

	listener, err := net.Listen("unix", b.site.control())
	if err != nil {
		b.t.Fatal(err)
	}
	b.listener = listener
	go b.site.serveShims(listener)
}

func (b *book) close() {
	if b.vpc != nil {
		b.vpc.close()
		b.vpc = nil
	}
	if b.site != nil {
		b.listener.Close()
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
//	                volume main; w is a witness
//	files a DIR     create user files in a directory on a machine
//	on a COMMAND    run a command to set up a precondition or a fault
//	until a COMMAND wait until the command succeeds
//	nas DIR a b     mount the same storage at a directory on these machines
//	disk DEVICE a b attach a shared disk with an empty file system
//	aws VERB ...    act in a model of AWS; see (*book).aws
//
// A page that starts with "lab TEST" needs separate kernels, and that test in test/lab follows it.
func (b *book) direct(text string) error {
	words := strings.Fields(text)
	switch words[0] {
	case "aws":
		return b.aws(words[1], words[2:])
	case "disk":
		return b.disk(words[1], words[2:])
	case "nas":
		return b.nas(words[1], words[2:])
	case "on", "until":
		command := strings.SplitN(text, " ", 3)[2]
		step := &manual.Step{Machine: words[1], Command: command}
		if words[0] == "until" {
			return b.runUntil(step, time.Now().Add(timeout))
		}
		return b.run(step)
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
func (b *book) nas(mountPoint string, machines []string) error {
	line := fmt.Sprintf("mkdir -p %[1]s %[2]s && /bin/mount --bind %[1]s %[2]s",
		filepath.Join(b.site.dir, "nas"), mountPoint)
	for _, machine := range machines {
		if err := b.run(&manual.Step{Machine: machine, Command: line}); err != nil {
			return err
		}
	}
	return nil
}

// form creates a cluster.
func (b *book) form(machines []string) error {
	commands := []manual.Step{{Machine: "a", Command: "holdfast init --cluster office"}}
	for _, machine := range machines[1:] {
		role := ""
		if machine == "w" {
			role = " --role witness"
		}
		commands = append(commands, manual.Step{Machine: "a", Command: "holdfast node add" + role}, manual.Step{
			Machine: machine,
			Command: "holdfast join 10.0.0.11:7420 --token hf1-...",
		})
	}
	commands = append(commands,
		manual.Step{
			Machine: "a",
			Command: "holdfast volume add main --address 10.0.0.50/24 --export /data --mode 0777 --client " +
				"'10.0.0.0/24:rw'",
		},
		manual.Step{Machine: "a", Command: "holdfast status"})

	for i := range commands {
		if err := b.run(&commands[i]); err != nil {
			return fmt.Errorf("%s: %w", commands[i].Command, err)
		}
	}
	return nil
}

// run runs a command. Like a real reader, it retries a read-only command for a while until the
// result matches the documentation.
func (b *book) run(step *manual.Step) error {
	deadline := time.Now()
	if onlyReads(strings.Fields(step.Command)) {
		deadline = deadline.Add(timeout)
	}
	return b.runUntil(step, deadline)
}

// settleTime is how long -update-manual waits for the output that a page shows, before it takes the
// command's output as the new truth.
const settleTime = 3 * time.Second

// runUntil runs a command once, and repeats it until its result matches the documentation or the
// deadline has passed.
func (b *book) runUntil(step *manual.Step, deadline time.Time) error {
	line := b.commandLine(step)
	machine := b.site.machine(step.Machine)
	settled := time.Now().Add(settleTime)

	for {
		code, out, err := b.runLine(machine, line)
		if err != nil {
			return fmt.Errorf("%w:\n%s", err, out)
		}
		out = b.hideSecrets(out)

		// The pages do not show the alert about this machine's own disk, which changes the verdict.
		if crowded, only := hostdisk.Crowded(out); crowded && (code == step.Code || (only && step.Code == 0)) {
			return nil
		}

		expired := time.Now().After(deadline)
		doctorHasFindings := code == 3 && strings.HasPrefix(line, "holdfast doctor")
		exitedAsDocumented := code == step.Code || doctorHasFindings
		isLastTry := expired || (manual.Updating() && time.Now().After(settled))
		switch {
		case exitedAsDocumented && (isLastTry || step.Compare(out) == nil):
			if testing.Verbose() {
				b.t.Logf("%v\n%s", step, out)
			}
			// Later commands do not depend on the wording, so one run reports all differences.
			if err := step.Check(out); err != nil {
				b.t.Errorf("%v: %v", step, err)
			}
			return checkDrillWaits(out)
		case expired:
			return fmt.Errorf("exit code %d instead of %d:\n%s", code, step.Code, out)
		}
		time.Sleep(100 * time.Millisecond) // polling interval
	}
}

// commandLine returns a step's command with real values in place of the page's placeholders.
func (b *book) commandLine(step *manual.Step) string {
	line := step.Command

	// A slower heartbeat keeps a busy machine from causing elections. The pages for AWS keep the
	// default, because they measure pauses.
	if b.vpc == nil {
		line = strings.Replace(line, "holdfast init", "holdfast init --tick 100ms", 1)
	}

	for name, value := range b.seen {
		line = strings.ReplaceAll(line, name, value)
	}
	return line
}

// onlyReads reports whether a command is one of those that the pages use to look at the cluster.
func onlyReads(words []string) bool {
	if words[0] == "curl" {
		return true
	}
	if words[0] != "holdfast" || len(words) < 2 {
		return false
	}

	checksVolume := len(words) > 2 && words[1] == "volume" && words[2] == "check"
	return words[1] == "status" || checksVolume || strings.HasPrefix(words[1], "--node")
}

// hideSecrets keeps the values in a command's output that later commands need, and returns the
// output with the documentation's placeholders instead.
func (b *book) hideSecrets(out string) string {
	for name, pattern := range secrets {
		if found := pattern.FindStringSubmatch(out); found != nil {
			b.seen[name] = found[1]
			out = strings.Replace(out, found[0], strings.Replace(found[0], found[1], name, 1), 1)
		}
	}
	return out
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
	// With the same writer, both streams share one pipe.
	cmd.Stdout = &text
	cmd.Stderr = &text
	if follows {
		// A second signal could arrive after the command has stopped handling them.
		interrupt := sync.OnceFunc(func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) })
		cmd.Stdout = &interrupter{out: &text, interrupt: interrupt}
		cmd.Stderr = &progress
	}

	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		return 0, "", err
	}
	return cmd.ProcessState.ExitCode(), text.String() + progress.String(), ctx.Err()
}

// interrupter calls interrupt when something is written.
type interrupter struct {
	out       *bytes.Buffer
	interrupt func()
}

func (i *interrupter) Write(p []byte) (int, error) {
	defer i.interrupt()
	return i.out.Write(p)
}

// follow runs the commands of a page on new machines.
func follow(t *testing.T, page string) {
	book := &book{t: t, dir: t.TempDir(), bin: os.Getenv(hubEnv)}
	defer book.close()
	book.fresh()

	steps, err := manual.Read(filepath.Join(root, page))
	if err != nil {
		t.Fatal(err)
	}
	for _, step := range steps {
		if step.Directive != "" {
			err = book.direct(step.Directive)
		} else {
			err = book.run(&step)
		}
		if err != nil {
			t.Fatalf("%v: %v", &step, err)
		}
	}
}
