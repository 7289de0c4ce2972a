package cli

import (
	"cmp"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/pflag"

	"holdfast/internal/cluster/config"
)

// maxDuration is the upper limit for timeouts and planned durations.
const maxDuration = 365 * 24 * time.Hour

// boundedValue is a flag value that must lie within a range.
type boundedValue[T cmp.Ordered] struct {
	target      *T
	least, most T
	typeName    string // type name shown in the help
	parse       func(text string) (T, error)
	format      func(v T) string
}

var _ pflag.Value = (*boundedValue[int])(nil)

// Set implements pflag.Value.
func (b *boundedValue[T]) Set(text string) error {
	v, err := b.parse(text)
	switch {
	case err != nil:
		return err
	case v < b.least:
		return fmt.Errorf("must be at least %s", b.format(b.least))
	case v > b.most:
		return fmt.Errorf("must be at most %s", b.format(b.most))
	}

	*b.target = v
	return nil
}

// String implements pflag.Value.
func (b *boundedValue[T]) String() string {
	var zero T
	if b.target == nil || *b.target == zero {
		return "0" // the help treats "0" as no default
	}
	return b.format(*b.target)
}

// Type implements pflag.Value.
func (b *boundedValue[T]) Type() string { return b.typeName }

// durationVar adds a duration flag with a default value and inclusive bounds.
func durationVar(
	flags *pflag.FlagSet, to *time.Duration, name string, defaultValue, least, most time.Duration, usage string,
) {
	*to = defaultValue
	parse := func(text string) (time.Duration, error) {
		var d config.Duration
		err := d.UnmarshalText([]byte(config.SpellDuration(text)))
		return time.Duration(d), err
	}
	text := func(d time.Duration) string { return config.Duration(d).String() }

	value := &boundedValue[time.Duration]{
		target:   to,
		least:    least,
		most:     most,
		typeName: "duration",
		parse:    parse,
		format:   text,
	}
	flags.Var(value, name, usage)
}

// countVar adds an integer flag with a default value, inclusive bounds and an optional shorthand
// letter.
func countVar(flags *pflag.FlagSet, to *int, name, letter string, defaultValue, least, most int, usage string) {
	*to = defaultValue
	parse := func(text string) (int, error) {
		n, err := strconv.Atoi(text)
		if err != nil {
			return 0, fmt.Errorf("%q is not a whole number, or is too large", text)
		}
		return n, nil
	}

	value := &boundedValue[int]{
		target:   to,
		least:    least,
		most:     most,
		typeName: "int",
		parse:    parse,
		format:   strconv.Itoa,
	}
	flags.VarP(value, name, letter, usage)
}
