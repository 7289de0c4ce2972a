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

// canPrompt reports whether a user is there to answer a question.
func (o *options) canPrompt() bool { return isTerminal(o.in) && isTerminal(o.errOut) }

// prompt asks the user to type a word. asked is false if there is no terminal.
func (o *options) prompt(ctx context.Context, question string) (word string, asked bool, err error) {
	if !o.canPrompt() {
		return "", false, nil
	}

	fmt.Fprint(o.errOut, question)
	line, err := interruptible(ctx, func() (string, error) { return bufio.NewReader(o.in).ReadString('\n') })
	if err != nil && !errors.Is(err, io.EOF) {
		fmt.Fprintln(o.errOut)
		return "", false, fmt.Errorf("read the answer: %w", err)
	}
	return strings.TrimSpace(line), true, nil
}

// interruptible waits for a read from the terminal, or until ctx is done. The read itself cannot be
// interrupted. After a signal the process exits, which also ends the read.
func interruptible[T any](ctx context.Context, read func() (T, error)) (none T, _ error) {
	var value T
	done := make(chan error, 1)
	go func() {
		var err error
		value, err = read()
		done <- err
	}()

	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

// confirmByName returns nil if the user confirms an action by repeating name, which is the name of
// a volume or snapshot, or the path of an export. If --yes was given, its value, yes, is the
// answer. Otherwise the user is asked question. If there is no terminal to ask on, the error starts
// with would, which says what the action would do.
func (o *options) confirmByName(cmd *cobra.Command, name, yes, question, would string) error {
	if !cmd.Flags().Changed("yes") {
		word, asked, err := o.prompt(cmd.Context(), question)
		if err != nil {
			return err
		}
		if !asked {
			return usagef("%s: to confirm, add --yes=%s", would, name)
		}
		yes = word
	}

	if yes != name {
		return usagef("%q is not %q: nothing was changed", yes, name)
	}
	return nil
}

// confirmLoss tries edit on a copy of the named volume's configuration. If the edit would do harm,
// such as deleting snapshots or backups, it prints the changes and asks for confirmation, as
// `holdfast config apply` does. It changes nothing in the cluster. cmd must have a Boolean flag
// --yes, which skips all this.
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

	// Diff knows which changes do harm, but it compares only whole Specs.
	before := &config.Spec{Volumes: []config.VolumeSpec{*old}}
	after := &config.Spec{Volumes: []config.VolumeSpec{next}}
	changes := config.Diff(before, after)
	if !slices.ContainsFunc(changes, func(c config.Change) bool { return c.Danger != "" }) {
		return nil
	}

	fmt.Fprint(o.errOut, describeChanges(changes, yetToBeMade))
	return o.confirmPlan(cmd.Context())
}

// confirmYes asks the user to confirm what has just been described, unless yes is set.
func (o *options) confirmYes(cmd *cobra.Command, yes bool) error {
	if yes {
		return nil
	}

	word, asked, err := o.prompt(cmd.Context(), "Type yes to continue: ")
	switch {
	case err != nil:
		return err
	case !asked:
		return usagef("nothing was changed: to confirm, add --yes")
	case word != "yes":
		return usagef("%q is not yes: nothing was changed", word)
	}
	return nil
}
