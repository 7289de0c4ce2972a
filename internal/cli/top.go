package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/wait"
)

const topInterval = 2 * time.Second

var (
	topLists  = []string{"volumes", "clients", "users", "exports", "files"}
	topOrders = []string{api.SortOps, api.SortBytes, api.SortLatency}
)

// topRows returns the rows of the list with the given name, which must be in topLists.
func topRows(top *api.Top, list string) []api.TopRow {
	lists := [][]api.TopRow{top.Volumes, top.Clients, top.Users, top.Exports, top.Files} // in the order of topLists
	return lists[slices.Index(topLists, list)]
}

func newTop(o *options) *cobra.Command {
	var request api.TopOptions
	var lists []string
	var lines int
	var past historyFlags

	cmd := &cobra.Command{
		Use:   "top [VOLUME]",
		Short: "Show the busiest clients, users, exports and files, or the past load",
		Long: `Show the requests, bytes and latency of the last 5 to 10 seconds, by volume, client address, user,
export and file. On a terminal, the lists are updated every 2 seconds until you press Ctrl-C.
Otherwise, and with -o json, they are printed once.

A user is the ID that the client sent. Requests that create, look up or remove a name count for its
directory. A file is shown by its inode number until its path is found. LIMITED is the share of the
requests that a rate limit has delayed.

With --since or --until, show a volume's load and space during any part of the last 30 days instead.
With --machine, show the history of a node's CPU, memory, disks and network, even if it is down. Each
row is the period that ends at its time: 10 seconds in the last hour, and up to an hour before that.

Exit code: 0 if the whole load was shown, 3 if the load of an unresponsive node is missing, 1 if
the node did not respond or the volume or node is unknown.`,
		Example: `  holdfast top
  holdfast top main --by files --sort bytes -n 20
  holdfast top -o json | jq -r '.clients[0].name'
  holdfast top main --since 12h
  holdfast top --machine a --since 2027-01-04 --until 2027-01-04`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if past != (historyFlags{}) {
				return showHistory(cmd, o, past, args)
			}

			if !slices.Contains(topOrders, request.Sort) {
				return usagef("cannot sort by %q: use one of %s", request.Sort, strings.Join(topOrders, ", "))
			}
			unknown := func(list string) bool { return !slices.Contains(topLists, list) }
			if len(lists) == 0 || slices.ContainsFunc(lists, unknown) {
				return usagef("cannot list by %q: use some of %s",
					strings.Join(lists, ","), strings.Join(topLists, ","))
			}

			request.Limit = uint64(lines)
			if len(args) > 0 {
				request.Volume = args[0]
			}
			top, err := query(cmd, o, func(c *client.Client, ctx context.Context) (api.Top, error) {
				return c.Top(ctx, request)
			})
			if err != nil {
				return err
			}

			o.nameUsers(cmd.Context(), &top)
			if !o.json() && isTerminal(o.out) {
				return o.watchTop(cmd.Context(), top, request, lists)
			}
			err = o.print(topJSON(&top, lists), func() error {
				return printTop(o.out, o.painter(), &top, lists, lines, 0 /* width */)
			})
			if err == nil && len(top.Missing) > 0 {
				err = withCode(ExitAttention, errSilent)
			}
			return err
		},
	}

	cmd.Flags().StringVar(&request.Sort, "sort", api.SortOps, "`order` of the rows: ops, bytes or latency")
	cmd.Flags().StringSliceVar(&lists, "by", topLists, "`lists` to show, separated by commas")
	countVar(cmd.Flags(), &lines, "lines", "n", api.DefaultTopRows, 1, api.MaxTopRows,
		"most rows in each list; a terminal shows as many as fit")
	cmd.Flags().StringVar(&past.since, "since", "",
		"show the history from this `time` on: a date, a time as in RFC 3339, or an age such as 7d or 2h")
	cmd.Flags().StringVar(&past.until, "until", "", "show the history up to this `time`, or the end of this date")
	cmd.Flags().StringVar(&past.node, "machine", "", "show the history of the node with this `name`")
	completeValues(cmd, "sort", topOrders...)
	completeValues(cmd, "by", topLists...)
	return cmd
}

// topOutput is api.Top without the lists that were not requested.
type topOutput struct {
	Window  time.Duration `json:"window_ns"`
	Volumes []api.TopRow  `json:"volumes,omitzero"`
	Clients []api.TopRow  `json:"clients,omitzero"`
	Users   []api.TopRow  `json:"users,omitzero"`
	Exports []api.TopRow  `json:"exports,omitzero"`
	Files   []api.TopRow  `json:"files,omitzero"`
	Missing []string      `json:"missing,omitempty"`
}

// topJSON returns the requested lists. An empty one is not nil, so that it is printed as [].
func topJSON(t *api.Top, lists []string) topOutput {
	rows := func(list string) []api.TopRow {
		if !slices.Contains(lists, list) {
			return nil
		}
		return append([]api.TopRow{}, topRows(t, list)...)
	}
	return topOutput{
		Window:  t.Window,
		Volumes: rows("volumes"),
		Clients: rows("clients"),
		Users:   rows("users"),
		Exports: rows("exports"),
		Files:   rows("files"),
		Missing: t.Missing,
	}
}

// watchTop shows top and then updates it until ctx is done. While the node does not respond, the
// error replaces the rows, so that old numbers are never taken for current ones.
func (o *options) watchTop(ctx context.Context, top api.Top, request api.TopOptions, lists []string) error {
	conn, err := o.client()
	if err != nil {
		return err
	}
	defer conn.Close()

	for {
		// top and err are the result of the request at the end of the previous round. In the first
		// round, top is the caller's.
		var screen strings.Builder
		if err != nil {
			fmt.Fprintln(&screen, o.painter().paint(bad, err.Error()))
		} else {
			width, height, _ := term.GetSize(int(o.out.(*os.File).Fd())) // zero if unknown
			rows := rowsThatFit(&top, lists, int(request.Limit), height)
			if err := printTop(&screen, o.painter(), &top, lists, rows, width); err != nil {
				return err
			}
		}
		fmt.Fprint(o.out, clearScreen, screen.String())

		if !wait.Pause(ctx, topInterval) {
			return nil
		}
		limited, cancel := context.WithTimeout(ctx, 2*topInterval)
		top, err = conn.Top(limited, request)
		o.nameUsers(limited, &top)
		cancel()
		if ctx.Err() != nil {
			return nil
		}
	}
}

// rowsThatFit returns how many rows of each list fit on a screen of height lines: at least 1, and
// no more than most. If height is 0, which means unknown, it returns most.
func rowsThatFit(t *api.Top, lists []string, most, height int) int {
	if height <= 0 {
		return most
	}

	rows := most
	for rows > 1 && topHeight(t, lists, rows) > height {
		rows--
	}
	return rows
}

// topHeight returns the lines that the screen needs to show up to most rows of each list.
func topHeight(t *api.Top, lists []string, most int) int {
	lines := 2 // the title and the cursor's line
	if len(t.Missing) > 0 {
		lines++
	}
	for _, list := range lists {
		lines += 2 + min(len(topRows(t, list)), most) // with a blank line and a heading
	}
	return lines
}

// printTop prints up to most rows of each list. Unless width is 0, names are shortened to fit.
func printTop(w io.Writer, colors painter, top *api.Top, lists []string, most, width int) error {
	title := "load in the last "
	if len(top.Volumes) == 0 && len(top.Missing) == 0 {
		title = "no requests in the last "
	}
	fmt.Fprintln(w, title+durationText(top.Window))
	if len(top.Missing) > 0 {
		fmt.Fprintln(w,
			colors.paint(warn, "the load on unresponsive nodes is missing: "+strings.Join(top.Missing, ", ")))
	}

	// One table aligns the columns of all lists. Names come last, because they vary most in length.
	t := new(table)
	for _, list := range lists {
		rows := topRows(top, list)
		if len(rows) == 0 {
			continue
		}

		name := strings.ToUpper(strings.TrimSuffix(list, "s"))
		if list == "volumes" {
			// The column VOLUME already has these names.
			name = ""
		}
		heading := newTable("OPS/S", "READ/S", "WRITE/S", "LATENCY", "LONGEST", "LIMITED", "VOLUME", name).rows[0]
		blank := make([]cell, len(heading))
		t.rows = append(t.rows, blank, heading)

		for _, r := range rows[:min(len(rows), most)] {
			if name == "" {
				r.Name = ""
			}
			t.row(numberText(r.Ops), rateText(r.ReadBytes), rateText(r.WrittenBytes), latencyText(r.Latency),
				latencyText(r.MaxLatency), limitedText(&r.Load), r.Volume, api.Printable(r.Name))
		}
	}

	if t.rows == nil {
		return nil
	}
	if width > 0 {
		t.shortenLastColumn(width)
	}
	return t.print(w, colors)
}

// shortenLastColumn cuts off the start of the last cells, so that rows fit in width.
func (t *table) shortenLastColumn(width int) {
	last := len(t.rows[0]) - 1
	taken := 0
	for c := range last {
		widest := 0
		for _, row := range t.rows {
			widest = max(widest, len([]rune(row[c].text)))
		}
		taken += widest + columnGap
	}

	room := max(width-taken, 16) // rather wrap than show nothing
	for _, row := range t.rows {
		if text := []rune(row[last].text); len(text) > room {
			row[last].text = "…" + string(text[len(text)-room+1:]) // the ellipsis takes one column
		}
	}
}

// numberText formats a number with at least two digits.
func numberText(x float64) string {
	if x < 9.95 { // anything more rounds to 10
		return fmt.Sprintf("%.1f", x)
	}
	return fmt.Sprintf("%.0f", x)
}

// limitedText returns the percentage of the requests that a rate limit has delayed. Anything below
// 1 % is rounded up, so that it is not taken for none.
func limitedText(l *api.Load) string {
	if l.Limited == 0 {
		return "-"
	}
	return fmt.Sprintf("%.0f %%", max(100*l.Limited/l.Ops, 1))
}

func rateText(bytes float64) string {
	if bytes == 0 {
		return "0"
	}

	units := []string{"B", "KiB", "MiB", "GiB"}
	for bytes >= 999.5 && len(units) > 1 { // that would round to four digits
		bytes /= 1024
		units = units[1:]
	}
	return numberText(bytes) + " " + units[0]
}

func latencyText(d time.Duration) string {
	if d >= time.Second {
		return numberText(d.Seconds()) + " s"
	}
	if d >= time.Millisecond {
		return numberText(1000*d.Seconds()) + " ms"
	}
	return fmt.Sprintf("%.2f ms", 1000*d.Seconds())
}
