// Command holdfast-docs writes the man pages, the shell completions and the HTML manual of a
// package. They are generated from the program's own commands and pages, so they match the binary.
// It is a separate program because a formatter of man pages does not belong in a file server.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"

	"holdfast"
	"holdfast/internal/admin/manual"
	"holdfast/internal/cli"
	"holdfast/internal/cli/manpage"
)

func main() {
	version := flag.String("version", holdfast.Release, "version to show in the pages")
	flag.Usage = func() {
		fmt.Fprintln(flag.CommandLine.Output(),
			"usage: holdfast-docs [-version V] DIR\n\nWrites DIR/man, DIR/completions and DIR/manual. "+
				"If set, SOURCE_DATE_EPOCH is the date of the pages.")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() != 1 {
		flag.Usage()
		os.Exit(2)
	}

	dir := flag.Arg(0)
	manErr := manpage.Write(dir, cli.Command(*version), *version, files)
	htmlErr := manual.Write(filepath.Join(dir, "manual"))
	if err := errors.Join(manErr, htmlErr); err != nil {
		fmt.Fprintln(os.Stderr, "holdfast-docs:", err)
		os.Exit(1)
	}
}

// files is the FILES section of the top-level page.
//
//nolint:lll // the long lines are embedded text, not code
const files = `.SH FILES
.TP
\fI/var/lib/holdfast\fP
The node's data directory, which holds its identity and the replicas' logs and file data. It is owned by the user holdfast.
.TP
\fI/var/lib/holdfast/holdfast.sock\fP
The socket through which commands talk to the local node. Root and members of the Unix group holdfast may use it.
.TP
\fI/etc/holdfast/holdfast.yaml\fP
Settings for this machine: the data directory, ports, the load balancers trusted to report client addresses, and logging. All have defaults.
.TP
\fI/etc/holdfast/holdfast.env\fP
Environment and extra arguments for holdfast.service.
.TP
\fI/usr/share/doc/holdfast/manual/index.html\fP
The manual. In a terminal, \fBholdfast help index\fP shows it.

`
