package config

import (
	"errors"
	"fmt"
	"math/big"
	"reflect"
	"regexp"
	"strings"
	"time"
)

// Flags take sizes and durations as other programs do, such as 500G and 7d. The functions here
// translate them into the syntax of files, which stays what every release can read. They return any
// other text as it is, for the parser to accept or refuse.

var (
	looseSize   = regexp.MustCompile(`^(\d+(?:\.\d+)?) ?(?i:([kmgt])(i|ib|b)?)$`)
	daysOrWeeks = regexp.MustCompile(`[\d.]+[dw]`)
)

// namedIntervals are the words that the flag --every takes.
var namedIntervals = map[string]string{"hourly": "1h", "daily": "24h", "weekly": "168h"}

// SpellSize translates a size such as 500G or 1.5TiB. A bare letter is a binary unit, as for df(1),
// and a fraction of a byte is rounded up. It refuses a unit such as Gb or KB, which has several
// meanings.
func SpellSize(text string) (string, error) {
	match := looseSize.FindStringSubmatch(text)
	if match == nil {
		return text, nil
	}

	number, letter, ending := match[1], match[2], match[3]
	power := strings.Index("KMGT", strings.ToUpper(letter))
	if power < 0 {
		return text, nil // case folding also matches the sign for kelvins
	}
	unit := sizeUnits[power]
	if strings.EqualFold(ending, "b") {
		decimal := sizeUnits[binaryUnits+power]
		if letter+ending != decimal.suffix {
			return "", fmt.Errorf("the unit of %q is ambiguous; write %[2]s%[3]s for bytes in powers of 1024, "+
				"or %[2]s%[4]s for powers of 1000", text, number, unit.suffix, decimal.suffix)
		}
		unit = decimal
	}

	whole, fraction, _ := strings.Cut(number, ".")
	if fraction == "" {
		return whole + unit.suffix, nil
	}
	exact, _ := new(big.Rat).SetString(number) // looseSize has checked it
	exact.Mul(exact, new(big.Rat).SetUint64(unit.bytes))
	bytes := new(big.Int).Quo(exact.Num(), exact.Denom())
	if !exact.IsInt() {
		bytes.Add(bytes, big.NewInt(1))
	}
	return bytes.String() + "B", nil
}

// SpellDuration translates a duration with days or weeks, such as 30d or 1w12h. A day has 24 hours.
func SpellDuration(text string) string {
	spelled := daysOrWeeks.ReplaceAllStringFunc(text, func(part string) string {
		number, unit := part[:len(part)-1], part[len(part)-1]
		count, ok := new(big.Rat).SetString(number)
		if !ok {
			return part
		}

		hours := int64(24)
		if unit == 'w' {
			hours *= 7
		}
		return count.Mul(count, big.NewRat(hours, 1)).FloatString(len(number)) + "h"
	})

	d, err := time.ParseDuration(spelled)
	if err != nil || spelled == text {
		return text
	}
	return Duration(d).String()
}

// spell translates the value of the field's flag.
func (f *field) spell(text string) (string, error) {
	switch {
	case f.Type == reflect.TypeFor[Size]() && (strings.HasSuffix(f.key, "rate") || f.key == "bytes"):
		return SpellSize(strings.TrimSuffix(text, "/s"))
	case f.Type == reflect.TypeFor[Size]():
		return SpellSize(text)
	case f.key == "every" && text == "monthly":
		return "", errors.New("months differ in length; use --day-of-month 1 for a backup job, or else --every 30d")
	case f.key == "every" && namedIntervals[text] != "":
		return namedIntervals[text], nil
	case f.Type == reflect.TypeFor[Duration]():
		return SpellDuration(text), nil
	case f.inner != nil && f.Type.Kind() == reflect.Struct:
		return f.inner.spellPairs(text)
	}
	return text, nil
}

// spellPairs translates the values in a list such as ops=2000,bytes=50M.
func (s *schema) spellPairs(text string) (string, error) {
	pairs := strings.Split(text, ",")
	for i, pair := range pairs {
		key, value, isPair := strings.Cut(strings.TrimSpace(pair), "=")
		if member := s.field(key); isPair && member != nil {
			spelled, err := member.spell(value)
			if err != nil {
				return "", fmt.Errorf("%s: %w", key, err)
			}
			pairs[i] = key + "=" + spelled
		}
	}
	return strings.Join(pairs, ","), nil
}
