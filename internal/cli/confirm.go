package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"holdfast/internal/cluster/config"

	"github.com/spf13/cobra"
)

// prompt asks the user to type a word. ok is false if there is no terminal.
func (o *options) prompt(ctx context.Context, question string) (word string, ok bool, err error) {
	if !isTerminal(o.in) || !isTerminal(o.errOut) {
		return "", false, nil
	}
	fmt.Fprint(o.errOut, question)
	type outcome struct {
		line string
		err  error
	}
	// The read cannot be interrupted. After a signal the process exits, which also ends the read.
	done := make(chan outcome, 1)
	go func() {
		line, err := bufio.NewReader(o.in).ReadString('\n')
		done <- outcome{line, err}
	}()
	select {
	case <-ctx.Done():
		fmt.Fprintln(o.errOut)
		return "", false, ctx.Err()
	case r := <-done:
		if r.err != nil && !errors.Is(r.err, io.EOF) {
			return "", false, fmt.Errorf("read the answer: %w", r.err)
		}
		return strings.TrimSpace(r.line), true, nil
	}
}

// confirmByName asks the user to confirm an action by retyping a volume's name, unless --yes
// supplies the name. The would argument describes the action in the error that is returned if there
// is no terminal.
func (o *options) confirmByName(cmd *cobra.Command, name, yes, question, would string) error {
	if !cmd.Flags().Changed("yes") {
		word, ok, err := o.prompt(cmd.Context(), question)
		if err != nil {
			return err
		}
		if !ok {
			return usagef("%s: to confirm, add --yes=%s", would, name)
		}
		yes = word
	}
	if yes != name {
		return usagef("%q is not %q: nothing was changed", yes, name)
	}
	return nil
}

// confirmLoss asks before an edit of a volume's configuration deletes snapshots or backups, as
// `holdfast config apply` does.
func (o *options) confirmLoss(cmd *cobra.Command, name string, edit func(spec *config.VolumeSpec)) error {
	if yes, err := cmd.Flags().GetBool("yes"); yes || err != nil {
		return err
	}
	cfg, err := ask(cmd, o, o.config)
	if err != nil {
		return err
	}
	old, err := volumeOf(cfg, name)
	if err != nil {
		return err
	}
	next := old.Clone()
	edit(&next)
	changes := config.Diff(&config.Spec{Volumes: []config.VolumeSpec{*old}}, &config.Spec{Volumes: []config.VolumeSpec{next}})
	if !slices.ContainsFunc(changes, func(c config.Change) bool { return c.Danger != "" }) {
		return nil
	}
	fmt.Fprint(o.errOut, config.Render(changes))
	return o.confirmPlan(cmd.Context())
}
