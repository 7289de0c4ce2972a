package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// settingFlags are the flags that package config declares for the settings of a T.
type settingFlags[T any] []*settingFlag[T]

// settingFlag is a pflag.Value that keeps its texts until there is a T to apply them to.
type settingFlag[T any] struct {
	config.Setting[T]
	texts []string
}

// argumentCompleters maps the name of a flag's argument in the help to the function that lists its
// completions.
var argumentCompleters = map[string]func(*api.Config) []string{
	"nodes": dataNodeNames,
	"group": groupNames,
	"paths": exportPaths,
}

// register adds to cmd the flags for the settings of T: those named in only, or all if none is
// named.
func (f *settingFlags[T]) register(o *options, cmd *cobra.Command, only ...string) {
	explainFlaglessSettings[T](cmd)

	for _, setting := range config.Settings[T]() {
		wanted := only == nil || slices.Contains(only, setting.Flag)
		if setting.Flag == "" || !wanted {
			continue
		}

		value := &settingFlag[T]{Setting: setting}
		*f = append(*f, value)
		flag := cmd.Flags().VarPF(value, setting.Flag, "", setting.Help)
		switch {
		case setting.Argument == "":
			// A setting without an argument is a Boolean, which the bare flag turns on.
			flag.NoOptDefVal = "true"
		case setting.Values != nil:
			completeValues(cmd, setting.Flag, setting.Values...)
		case argumentCompleters[setting.Argument] != nil:
			o.completeFlag(cmd, setting.Flag, argumentCompleters[setting.Argument])
		}
	}
}

// explainFlaglessSettings makes cmd point to the cluster file when it is given an unknown flag that
// names a setting of T.
func explainFlaglessSettings[T any](cmd *cobra.Command) {
	fallback := cmd.FlagErrorFunc()
	cmd.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		unknown, ok := errors.AsType[*pflag.NotExistError](err)
		if !ok {
			return fallback(cmd, err)
		}

		keyToFlag := strings.NewReplacer("_", "-", ".", "-")
		for _, setting := range config.Settings[T]() {
			if setting.Flag == "" && keyToFlag.Replace(setting.Key) == unknown.GetSpecifiedName() {
				return fmt.Errorf("%w: set %s in the cluster file; see `holdfast config --help`", err, setting.Key)
			}
		}
		return fallback(cmd, err)
	})
}

// apply changes the settings in v whose flags were given.
func (f settingFlags[T]) apply(v *T) {
	for _, flag := range f {
		if flag.texts != nil {
			_ = flag.Setting.Set(v, flag.texts...) // Set has checked them
		}
	}
}

// value returns the default T with the flags applied.
func (f settingFlags[T]) value() T {
	v := config.Default[T]()
	f.apply(&v)
	return v
}

// warnOfDropped warns if the value of a flag such as --keep, which replaces a whole list of
// KEY=VALUE, leaves out periods of the old list. effect precedes their names. An empty list needs
// no warning, because the user has written "none".
func (o *options) warnOfDropped(flag string, old, next fmt.Stringer, effect string) {
	var periods, pairs []string
	for pair := range strings.SplitSeq(old.String(), ",") {
		key, _, _ := strings.Cut(pair, "=")
		isPeriod := key == "last" || slices.Contains(config.SnapshotPeriods[:], key)
		if isPeriod && !strings.Contains(","+next.String(), ","+key+"=") {
			periods = append(periods, key)
			pairs = append(pairs, pair)
		}
	}

	if len(periods) > 0 && next.String() != "" {
		o.warn([]string{fmt.Sprintf("--%[1]s replaces the whole list, so %[2]s %[3]s; to keep those too, use "+
			"--%[1]s %[4]s,%[5]s", flag, effect, api.List(periods), next, strings.Join(pairs, ","))})
	}
}

// Set implements pflag.Value. It keeps the text for apply, and checks it on a scratch T, so that a
// mistake is reported while the flags are parsed.
func (f *settingFlag[T]) Set(text string) error {
	f.texts = append(f.texts, text)
	return f.Setting.Set(new(T), text)
}

// String implements pflag.Value. It returns the default.
func (f *settingFlag[T]) String() string { return f.Get(new(config.Default[T]())) }

// Type implements pflag.Value.
func (f *settingFlag[T]) Type() string { return cmp.Or(f.Argument, "bool") }
