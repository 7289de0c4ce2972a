// Command holdfast-aws-docs writes the manual pages and shell completions for holdfast-aws.
package main

import (
	"fmt"
	"os"

	"holdfast/cloud/aws/internal/cli"
	"holdfast/internal/cli/manpage"
)

const files = `.SH FILES
.TP
\fI/etc/holdfast/aws-boot.json\fP
The flags of the last holdfast-aws boot, for holdfast-aws.service.
.TP
\fI/usr/lib/ocf/resource.d/holdfast\fP
The resource agents.

`

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: holdfast-aws-docs VERSION DIR")
		os.Exit(2)
	}

	version, dir := os.Args[1], os.Args[2]
	if err := manpage.Write(dir, cli.Command(version), version, files); err != nil {
		fmt.Fprintln(os.Stderr, "holdfast-aws-docs:", err)
		os.Exit(1)
	}
}
