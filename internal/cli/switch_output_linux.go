package cli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/cutover"
)

// switchCaveats names what programs notice of a switch although their mounts are kept.
const switchCaveats = "" +
	`First stop backups and other scans: a directory listing that is in progress fails with an I/O error.
Files that are open but have been deleted on the old server are lost, and mounts with the option
"soft" may time out. Files can no longer be renamed or linked between nested exports.
The first write of any client makes an undo impossible, usually within a second of the switch.
`

// copyCaveats adds to switchCaveats for a copy.
const copyCaveats = `Stop the programs that write to the files without NFS too, such as cron jobs or Samba on the old
server. They are not held back, and would make the switch fail after the clients have waited.
`

// maxClientsShown limits the clients that a dry run names.
const maxClientsShown = 10

// switchTerminal implements cutover.Console.
type switchTerminal struct {
	terminal
	// ignoredSignals receives the signals of a lost terminal, once OutliveTerminal was called.
	ignoredSignals chan os.Signal
}

// Step implements cutover.Console.
func (t *switchTerminal) Step(text string) { fmt.Fprintln(t.o.errOut, text) }

// Interactive implements cutover.Console.
func (t *switchTerminal) Interactive() bool { return isTerminal(t.o.in) }

// Confirm implements cutover.Console.
func (t *switchTerminal) Confirm(ctx context.Context, text, flag string) error {
	word, ok, err := t.o.prompt(ctx, text+" Type yes to continue: ")
	switch {
	case err != nil:
		return err
	case !ok:
		return usagef("%s To confirm without a terminal, add %s", text, flag)
	case !strings.EqualFold(word, "yes"):
		return usagef("not confirmed")
	}
	return nil
}

// ConfirmPlan implements cutover.Console.
func (t *switchTerminal) ConfirmPlan(ctx context.Context, report *cutover.Report) error {
	if len(report.Copies) == 0 {
		return t.Confirm(ctx, planText(report)+pauseText(report), "--yes")
	}
	pause := "Clients will wait for about " + durationText(report.Outage()) + ", plus the time to stop the old server."
	return t.Confirm(ctx, planText(report)+switchCaveats+copyCaveats+pause, "--yes and --stop")
}

// OutliveTerminal implements cutover.Console.
func (t *switchTerminal) OutliveTerminal() {
	if wait.InVirtualTime() { // package signal cannot be used under testing/synctest
		return
	}
	t.ignoredSignals = make(chan os.Signal, 1) // signal.Ignore would be inherited by other programs
	signal.Notify(t.ignoredSignals, syscall.SIGHUP, syscall.SIGPIPE)
}

func (t *switchTerminal) restoreSignals() {
	if t.ignoredSignals != nil {
		signal.Stop(t.ignoredSignals)
	}
}

// ShowProblems implements cutover.Console.
func (t *switchTerminal) ShowProblems(pass *api.CopyResult) { t.o.listProblems(pass) }

// ShowAdoption implements cutover.Console.
func (t *switchTerminal) ShowAdoption(result *adopt.Result) {
	if !t.o.json() {
		printAdoption(t.o, result)
	}
}

// ShowClients implements cutover.Console.
func (t *switchTerminal) ShowClients(status *api.PredecessorStatus) error {
	if t.o.json() {
		return nil
	}
	if err := printWaits(t.o, status); err != nil {
		return err
	}
	return t.o.printClaims(status)
}

// printWaits lists for each client the time from the start of the pause to its first request.
func printWaits(o *options, status *api.PredecessorStatus) error {
	columns := []string{"CLIENT", "WAITED AT MOST"}
	return printList(o, status.Clients, "the old server had no clients", columns, func(c api.FormerClient) []any {
		if c.First.IsZero() {
			return []any{c.Address, "idle so far"}
		}
		return []any{c.Address, c.First.Sub(status.Stopped).Round(100 * time.Millisecond)}
	})
}

// planText numbers the steps of a switch.
func planText(report *cutover.Report) string {
	var text strings.Builder
	text.WriteString("The switch takes these steps:\n")
	for i, step := range report.Plan {
		fmt.Fprintf(&text, "  %d. %s\n", i+1, step)
	}
	return text.String()
}

func mountsText(report *cutover.Report) string {
	var subjects []string
	for _, finding := range report.Findings {
		if finding.ID == cutover.FindingMounts {
			subjects = append(subjects, strconv.Quote(finding.Name))
		}
	}
	switch {
	case hasStatus(report.Findings, api.FindingProblem):
		return "The switch cannot begin until the problems above are resolved."
	case len(subjects) == 0:
		return "Clients stay mounted."
	}

	subjects = slices.Compact(subjects)
	return "Some clients may have to mount again, for the reason given above under " +
		api.List(subjects[:min(len(subjects), maxClientsShown)]) + "."
}

// pauseText describes what the clients notice of a switch in place.
func pauseText(report *cutover.Report) string {
	return switchCaveats + fmt.Sprintf("%s The pause will be about %s, plus the time that `%s` takes.",
		mountsText(report), durationText(report.Outage()), report.Stop)
}

func connectedText(report *cutover.Report) string {
	if len(report.Clients) == 0 {
		return ""
	}

	shown := report.Clients[:min(len(report.Clients), maxClientsShown)]
	text := " Connected now: " + strings.Trim(fmt.Sprint(shown), "[]")
	if more := len(report.Clients) - len(shown); more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

// printSwitchFindings prints the findings, worst first.
func printSwitchFindings(o *options, report *cutover.Report) {
	sections := []struct {
		status api.FindingStatus
		title  cell
	}{
		{api.FindingProblem, cell{"Problems, which stop the switch:", bad}},
		{api.FindingWarning, cell{"Warnings, for what will be different:", warn}},
		{api.FindingSkipped, cell{"Not checked:", plain}},
		{api.FindingPending, cell{"Still to do:", plain}},
	}
	for _, section := range sections {
		if hasStatus(report.Findings, section.status) {
			o.sayf("%s", o.painter().paint(section.title.style, section.title.text))
		}

		for _, finding := range report.Findings {
			if finding.Status != section.status {
				continue
			}

			// The advice gets a line of its own, so String must not include it.
			advice := finding.Advice
			finding.Advice = ""
			finding.Node = cmp.Or(finding.Node, report.Node)
			o.sayf("  %s", finding.String())
			if advice != "" {
				o.sayf("    -> %s", advice)
			}
		}
	}
}

func printDryRunInPlace(o *options, file *config.Spec, report *cutover.Report) {
	if len(report.Findings) == 0 {
		o.sayf("Nothing stands in the way.")
	}
	unchecked := ""
	for _, name := range report.ToAdopt {
		survey := report.Files[name]
		if survey == nil {
			unchecked = " and to adopt the files that were not checked"
			continue
		}
		o.sayf("Volume %s will have the %s in %s (%s).",
			name, count(int(survey.Files), "file", "files"), file.Volume(name).Adopt, humanize.IBytes(survey.Bytes))
	}
	fmt.Fprint(o.out, planText(report))

	if report.KeepsMounts {
		o.sayf("%s%s", pauseText(report), connectedText(report))
		return
	}
	if len(report.ToAdopt) > 0 {
		o.sayf("As things stand on this machine, clients must unmount before the switch and mount again. "+
			"They stay mounted if it takes over from a running kernel NFS server.%s", connectedText(report))
	}
	o.sayf("Expect an outage of about %s, plus the time to stop the old server%s.",
		durationText(report.Outage()), unchecked)
}

func printDryRunOfCopies(o *options, report *cutover.Report) {
	var changedBytes uint64
	for _, pass := range report.Copies {
		changedBytes += pass.ReadBytes
	}

	fmt.Fprint(o.out, planText(report), switchCaveats, copyCaveats)
	o.sayf("%s The pause will be about %s, plus the time to read the files that change just before "+
		"(%s since the last pass), and to stop the old server.",
		mountsText(report), durationText(report.Outage()), humanize.IBytes(changedBytes))
}
