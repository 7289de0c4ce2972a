package exportfs

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestOptionsAreDocumented checks that the manual's table has exactly the options that have an
// effect, and that it marks the right ones as defaults.
func TestOptionsAreDocumented(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/exports.md")
	if err != nil {
		t.Fatal(err)
	}
	firstCell := regexp.MustCompile("(?m)^\\| `[^|]*")
	option := regexp.MustCompile("`([^`]+)`( \\(default\\))?")
	cells := strings.Join(firstCell.FindAllString(string(page), -1), "")

	documented := map[string]bool{}
	for _, match := range option.FindAllStringSubmatch(cells, -1) {
		opt, markedDefault := match[1], match[2] != ""
		documented[opt] = true
		if name, _, hasValue := strings.Cut(opt, "="); hasValue {
			documented[name+"=N"] = true
		}

		parsed, err := ParseOptions([]string{opt})
		if _, ignored := IsIgnored(opt); ignored || err != nil {
			t.Errorf("the manual lists %s, which has no effect: %v", opt, err)
		} else if isDefault := parsed == DefaultOptions(); isDefault != markedDefault {
			t.Errorf("%s is marked as a default: got %t, want %t", opt, markedDefault, isDefault)
		}
	}

	for _, opt := range OptionNames {
		if _, ignored := IsIgnored(opt); !ignored && !documented[opt] {
			t.Errorf("the manual lacks the option %s", opt)
		}
	}
}
