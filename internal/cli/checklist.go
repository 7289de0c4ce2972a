package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/wire/predecessor"
)

func newChecklist(o *options) *cobra.Command {
	var dismiss []string
	var restore bool

	cmd := &cobra.Command{
		Use:   "checklist",
		Short: "List the precautions that the cluster still lacks",
		Long: `List the precautions that are missing, each with the command that sets it up:

  snapshots  none of a volume's exports has a snapshot schedule
  backup     a volume has neither a backup job nor a mirror
  notify     alerts are sent to no one
  drill      no volume has passed a drill
  zones      a volume's copies are not known to be in different zones

The list also has a suggestion, which the status shows too:

  delegations  most of a volume's requests reopen unchanged files, which delegations would save

These are not alerts, and do not affect the verdict. Dismissing an item applies to all users, and
also to volumes that are created later.

Exit code: 0 even if items are missing, 2 if the command line is wrong, 1 if the request failed.`,
		Example: `  holdfast doctor checklist
  holdfast doctor checklist --dismiss zones,notify
  holdfast doctor checklist --restore`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if len(dismiss) > 0 || restore {
				if err := changeChecklist(cmd, o, dismiss); err != nil {
					return err
				}
			}

			status, err := ask(cmd, o, o.statusToList)
			if err != nil {
				return err
			}
			if fromRelease10(&status) {
				return fmt.Errorf("node %s runs release %s, which has no checklist: upgrade it",
					status.Node, status.Release)
			}

			items := append([]api.ChecklistItem{}, status.Checklist...) // its JSON is always a list
			return o.print(items, func() error {
				printChecklist(o, items)
				confirmUnlisted(o, dismiss, items)
				return nil
			})
		},
	}

	cmd.Flags().StringSliceVar(&dismiss, "dismiss", nil, "dismiss these `items`, separated by commas, or all")
	cmd.Flags().BoolVar(&restore, "restore", false, "bring back all dismissed items")
	cmd.MarkFlagsMutuallyExclusive("dismiss", "restore")
	return cmd
}

// fromRelease10 reports whether the responding node runs release 1.0.
func fromRelease10(status *api.Status) bool {
	upgraded := status.Upgrade != nil && !slices.Contains(status.Upgrade.Behind, status.Node)
	return status.ClusterVersion == clusterversion.Oldest && !upgraded
}

// changeChecklist dismisses further items, or restores all if dismiss is empty.
func changeChecklist(cmd *cobra.Command, o *options, dismiss []string) error {
	request := api.ChecklistRequest{Dismissed: dismiss}
	all := slices.Equal(dismiss, []string{"all"})
	if all {
		request.Dismissed = api.ChecklistCodes
	}
	if err := request.Check(); err != nil {
		return usagef("--dismiss: %v", err)
	}

	if len(dismiss) > 0 {
		status, err := ask(cmd, o, o.statusToList)
		if err != nil {
			return err
		}
		request.Dismissed = slices.Concat(status.ChecklistDismissed, request.Dismissed)

		if all && status.ClusterVersion < clusterversion.SuggestedDelegations {
			isUnknown := func(code string) bool { return code == api.ChecklistDelegations }
			request.Dismissed = slices.DeleteFunc(request.Dismissed, isUnknown)
		}
	}

	_, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
		return c.SetChecklist(ctx, request)
	})
	return err
}

func printChecklist(o *options, items []api.ChecklistItem) {
	if len(items) == 0 {
		o.sayf("Nothing on the checklist is missing.")
	}

	var dismissed []string
	for _, item := range items {
		if item.Dismissed {
			dismissed = append(dismissed, item.Code)
			continue
		}
		o.sayf("%s: %s", o.painter().paint(warn, item.Code), itemText(&item))
	}

	dismissed = slices.Compact(dismissed) // Several volumes may have the same suggestion.
	if len(dismissed) > 0 {
		o.sayf("Missing, but dismissed: %s. To see them again, add --restore.", strings.Join(dismissed, ", "))
	}
}

// confirmUnlisted confirms the dismissal of items that are not on the checklist now. Nothing else
// in the output would show it.
func confirmUnlisted(o *options, dismissed []string, items []api.ChecklistItem) {
	for _, code := range dismissed {
		listed := slices.ContainsFunc(items, func(item api.ChecklistItem) bool { return item.Code == code })
		if !listed && code != "all" {
			o.sayf("The item %s does not apply now, and will stay hidden if it does later.", code)
		}
	}
}

// itemText returns the lines of an item, without the final newline.
func itemText(item *api.ChecklistItem) string {
	text := item.Text
	if item.Price != "" {
		text += "\n  Price: " + item.Price
	}
	return text + "\n  -> " + item.Remedy
}

// printSuggestions prints the suggestions that are not dismissed. During a failure, they would only
// distract.
func printSuggestions(o *options, status *api.Status) {
	if severity := status.Verdict.Severity; severity != api.SeverityOK && severity != api.SeverityAttention {
		return
	}

	for _, item := range status.Checklist {
		if item.Suggestion && !item.Dismissed {
			fmt.Fprintf(o.out, "\nSuggestion: %s\n  To hide this, run `holdfast doctor checklist --dismiss %s`.\n",
				itemText(&item), item.Code)
		}
	}
}

// checklistReminder returns a line about the missing precautions that are not dismissed, or "" if
// there are none.
func checklistReminder(status *api.Status) string {
	var codes []string
	for _, item := range status.Checklist {
		if !item.Dismissed && !item.Suggestion {
			codes = append(codes, item.Code)
		}
	}

	if len(codes) == 0 {
		return ""
	}
	return fmt.Sprintf("Still on the checklist: %s. See `holdfast doctor checklist`.", strings.Join(codes, ", "))
}

// hasSwitched reports whether a volume has taken over the clients of another server.
func hasSwitched(volume api.VolumeStatus) bool {
	old := volume.Predecessor
	return old != nil && old.Stage != predecessor.Copying && old.Stage != predecessor.Withdrawn
}
