// Command suite is `./dev test`. It finds out what this machine can test, chooses the packages, and
// runs `go test` with the same compiler flags every time, so that nothing is compiled twice.
//
// It runs in the repository's root. Its first argument is the directory in which the user has typed
// the command, and the others are the user's.
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"
)

const usage = `usage: ./dev test [-changed[=COMMIT] [-indirect] | PACKAGE...] [-without LIST] [FLAG...]

Without packages, this runs the standard suite: all packages, and some with the race detector. With
packages or -changed, it uses Go's test cache. A PACKAGE is a directory, seen from the current one.
Any other FLAG goes to go test.

  -changed[=COMMIT]  test the packages that have changed since COMMIT, those that import them, and
                     the tests that read the changed files. The default is where you left main
  -indirect          with -changed: also the packages that import them indirectly. For most of the
                     server, that includes all tests of whole clusters, and takes minutes
  -without LIST      test as on a machine that lacks these: root, guests, ipv6, race

What this machine cannot run is left out, and named at the start and at the end.

Examples:
  ./dev test -changed
  ./dev test ./internal/raft/core -run '^TestFairQueue$' -v
  ./dev test ./test/node/backups -race
  ./dev test -without guests

Exit code: 0 if tests have run and passed, 1 if not, 2 if this command rejects its arguments.
`

const (
	exitFailed = 1
	exitUsage  = 2
)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprint(os.Stderr, usage)
		os.Exit(exitUsage)
	}

	req, err := parseArgs(os.Args[1], os.Args[2:])
	if err != nil {
		fmt.Fprintf(os.Stderr, "%v; see ./dev test --help\n", err)
		os.Exit(exitUsage)
	}
	if req.help {
		fmt.Print(usage)
		return
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err = test(ctx, req, newPrinter(os.Stdout))
	stop()

	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		if errors.As(err, new(usageError)) {
			os.Exit(exitUsage)
		}
		os.Exit(exitFailed)
	}
}

// usageError is a mistake in the command line that shows only when it is carried out.
type usageError struct{ error }

// test carries out a request.
func test(ctx context.Context, req request, out *printer) error {
	gaps := examine(ctx, req.without)
	if ctx.Err() != nil {
		return errors.New("interrupted") // the probes have failed for that reason alone
	}
	for _, gap := range gaps {
		out.note(gap.String())
	}

	todo, err := makePlan(ctx, req, gaps)
	if err != nil {
		return err
	}
	if req.writesFile && todo.countJobs() > 1 {
		return usageError{errors.New("several go commands would write the same file; name the packages of one module")}
	}
	if len(todo.stages) == 0 {
		out.note("nothing has changed, so nothing was tested; -changed=COMMIT compares with another commit")
		return nil
	}

	failure := todo.run(ctx, out)

	// The first lines have long scrolled out of sight.
	for _, gap := range gaps {
		out.note(gap.String())
	}
	for _, remark := range todo.remarks {
		out.note(remark)
	}

	if failure != nil {
		return failure
	}
	if len(req.patterns) > 0 && !out.showsTests() {
		return errors.New("== no test has run; check the pattern of -run, and the build tags of the test's file")
	}
	out.heading("passed")
	return nil
}

// printer prints the command's own lines among those of go test.
type printer struct {
	to      io.Writer
	printed bytes.Buffer
	began   time.Time
}

func newPrinter(to io.Writer) *printer { return &printer{to: to, began: time.Now()} }

// Write implements io.Writer.
func (p *printer) Write(text []byte) (int, error) {
	p.printed.Write(text)
	return p.to.Write(text)
}

// showsTests reports whether go test may have run a test. It succeeds even if it has found none.
func (p *printer) showsTests() bool {
	foundNone := false
	for line := range strings.Lines(p.printed.String()) {
		switch {
		case strings.Contains(line, "[no tests to run]"), strings.Contains(line, "[no test files]"):
			foundNone = true
		case strings.Contains(line, "ok  \t"), strings.Contains(line, `ok  \t`): // as text, or with -json
			return true
		}
	}
	return !foundNone
}

func (p *printer) heading(text string) {
	seconds := int(time.Since(p.began).Seconds())
	fmt.Fprintf(p, "== %s (at %d:%02d)\n", text, seconds/60, seconds%60)
}

func (p *printer) note(text string) { fmt.Fprintln(p, "note:", text) }
