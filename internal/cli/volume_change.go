package cli

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// maxTries limits how often a change is attempted when it conflicts with concurrent changes.
const maxTries = 5

// changed is the result of a change to a volume.
type changed struct {
	Volume   string          `json:"volume"`
	Revision uint64          `json:"revision"`
	Changes  []config.Change `json:"changes"`

	spec  config.VolumeSpec
	moved bool // the volume's client addresses changed
}

// movesClients reports whether a change affects the addresses at which clients reach a volume.
func movesClients(old, next *config.VolumeSpec) bool {
	return old.MountAddr() != next.MountAddr() || !old.Address.Equal(&next.Address) || old.NodePort != next.NodePort
}

// changeVolume reads a volume's configuration, modifies it and writes it back, retrying after a
// concurrent change. It returns when clients see the change or are about to. Unless force is set,
// it refuses an address that no node could serve.
func (o *options) changeVolume(cmd *cobra.Command, name string, force bool, change func(spec *config.VolumeSpec) error) (changed, error) {
	return ask(cmd, o, func(ctx context.Context, c *api.Client) (changed, error) {
		for try := 1; ; try++ {
			state, err := o.state(ctx, c)
			if err != nil {
				return changed{}, err
			}
			v := state.Volume(name)
			if v == nil {
				return changed{}, noVolume(state, name)
			}
			spec := v.Spec.Clone()
			if err := change(&spec); err != nil {
				return changed{}, err
			}
			if err := checkVolume(&spec); err != nil {
				return changed{}, err
			}
			diff := config.Diff(&config.Spec{Volumes: []config.VolumeSpec{v.Spec}}, &config.Spec{Volumes: []config.VolumeSpec{spec}})
			if len(diff) == 0 {
				return changed{Volume: name, Revision: state.Revision, Changes: []config.Change{}, spec: spec}, nil
			}
			moved := movesClients(&v.Spec, &spec)
			if moved {
				if err := o.checkServe(ctx, c, &spec, force); err != nil {
					return changed{}, err
				}
			}
			res, err := c.DoAndWait(ctx, cluster.Command{SetVolume: &cluster.SetVolume{Base: state.Revision, Spec: spec}})
			if err == nil {
				return changed{Volume: name, Revision: res.Revision, Changes: diff, spec: spec, moved: moved}, o.checkEffect(ctx, c, state, name)
			}
			if !isConflict(err) || try == maxTries {
				return changed{}, err
			}
			// The conflict may also be with the rest of the configuration rather than with a
			// concurrent change.
			if now, stateErr := o.state(ctx, c); stateErr != nil || now.Revision == state.Revision {
				return changed{}, errors.Join(err, stateErr)
			}
		}
	})
}

// isConflict reports whether a command was refused because it conflicts with the current state.
func isConflict(err error) bool {
	var refused *cluster.Error
	var answer *api.Error
	switch {
	case errors.As(err, &refused):
		return refused.Code == cluster.CodeConflict
	case errors.As(err, &answer):
		return answer.Status == http.StatusConflict
	}
	return false
}

func noVolume(s *cluster.State, name string) error {
	names := volumeNames(s)
	if len(names) == 0 {
		return fmt.Errorf("there is no volume %q: no volumes exist yet, see `holdfast volume create`", name)
	}
	return fmt.Errorf("there is no volume %q: %s", name, thereAre(names))
}

// printChanges prints the effects of a change.
func printChanges(o *options, c changed) error {
	return o.print(c, func() error {
		if len(c.Changes) == 0 {
			o.sayf("nothing to change: volume %s already has these settings", c.Volume)
			return nil
		}
		_, err := fmt.Fprint(o.out, config.Render(c.Changes))
		return err
	})
}

func newVolumeSet(o *options) *cobra.Command {
	var flags volumeFlags
	var force, noWait bool
	cmd := &cobra.Command{
		Use:   "set NAME FLAGS...",
		Short: "Change the settings of a volume",
		Long: `Change only the settings given as flags, and print the changes and any harm that they can do.

--address replaces the whole address list, so give every address that the volume should have. Clients
of retained addresses are unaffected. The command returns when new addresses respond. An address is
refused if no node could serve it or another machine has it.

Exit code: 0 if the settings were changed, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast volume set main --prefer a,b --failback auto
  holdfast volume set main --copies 3
  holdfast volume set main --nodes ""       # the cluster chooses`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := o.changeVolume(cmd, args[0], force, func(spec *config.VolumeSpec) error { return flags.apply(cmd, spec) })
			if err != nil {
				return err
			}
			if err := printChanges(o, c); err != nil || !c.moved || noWait {
				return err
			}
			return o.awaitServed(cmd, c.Volume, "the address was changed")
		},
	}
	flags.register(o, cmd)
	forceFlag(cmd, &force)
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting for a new address to respond")
	return cmd
}

// negative matches pflag's error for an argument such as -1GiB, which it parses as shorthand flags.
var negative = regexp.MustCompile(`^unknown shorthand flag: '[0-9.]' in (-\S+)`)

func newVolumeResize(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "resize NAME SIZE",
		Short: "Change how much clients can store",
		Long: `Change how much clients can store in a volume. SIZE is a number with a unit, such as 500GiB. +100GiB
adds to the current size, and "none" removes the limit.

If the new size is below the volume's usage, clients cannot store anything until they delete enough.

Exit code: 0 if the size was changed, 2 if the size is invalid, 1 otherwise.`,
		Example:           "  holdfast volume resize main 2TiB\n  holdfast volume resize main +100GiB\n  holdfast volume resize main none",
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := o.changeVolume(cmd, args[0], false, func(spec *config.VolumeSpec) error {
				var size config.Size
				more, add := strings.CutPrefix(args[1], "+")
				if strings.HasPrefix(args[1], "-") {
					return negativeSizeError(args[1])
				}
				if err := parseSize(more, &size); err != nil {
					return withCode(ExitUsage, err)
				}
				if size == 0 && args[1] != "none" {
					return usagef("%s: a size of zero is not allowed; to remove the limit, use none", args[1])
				}
				if add && spec.Size == 0 {
					return usagef("volume %s has no limit to raise", spec.Name)
				}
				if add {
					size += spec.Size
				}
				spec.Size = size
				return nil
			})
			if err != nil {
				return err
			}
			return printChanges(o, c)
		},
	}
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error {
		if m := negative.FindStringSubmatch(err.Error()); m != nil {
			return negativeSizeError(m[1])
		}
		return err
	})
	return cmd
}

// negativeSizeError returns a usage error that explains how to shrink a volume.
func negativeSizeError(size string) error {
	return usagef("%s: a size cannot be negative; to shrink the volume, specify its new size, such as 500GiB", size)
}

func newVolumeDelete(o *options) *cobra.Command {
	var yes string
	cmd := &cobra.Command{
		Use:     "delete NAME",
		Aliases: []string{"rm", "remove"},
		Short:   "Delete a volume and its data",
		Long: `Delete a volume and all its data on all nodes. This cannot be undone. To confirm, retype the name on
a terminal, or add --yes=NAME.

Exit code: 0 if the volume was deleted, 2 if it was not confirmed, 1 otherwise.`,
		Example:           "  holdfast volume delete scratch\n  holdfast volume delete scratch --yes=scratch",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := args[0]
			state, err := ask(cmd, o, o.state)
			if err != nil {
				return err
			}
			if state.Volume(name) == nil {
				return noVolume(state, name)
			}
			if err := o.confirmed(cmd, name, yes, fmt.Sprintf("Volume %s and all its data will be permanently deleted. Type its name to delete it: ", name),
				fmt.Sprintf("volume %s would be deleted with all its data", name)); err != nil {
				return err
			}
			res, err := o.do(cmd, cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: name}})
			if err != nil {
				return err
			}
			return o.print(res, func() error { o.sayf("volume %s is deleted", name); return nil })
		},
	}
	cmd.Flags().StringVar(&yes, "yes", "", "confirm by repeating the volume's `name`")
	return cmd
}
