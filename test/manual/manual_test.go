package manual

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	const text = "<!-- book: lose c -->\n" +
		"## Part\n" +
		"```console\n" +
		"a# one \\\n    two\noutput\n" +
		"b# three # exit code 3\n" +
		"c# cat <<EOF\nx# not a command\nEOF\n" +
		"alice@c$ four\n" +
		"```\n" +
		"```text\nfive\n```\n"
	got, err := Parse("f", text)
	if err != nil {
		t.Fatal(err)
	}
	for i := range got {
		got[i].index = 0
		got[i].outputStart = 0
	}

	want := []Step{
		{File: "f", Line: 1, Directive: "lose c"},
		{File: "f", Line: 4, Section: "Part", Machine: "a", Command: "one two", Output: []string{"output"}},
		{File: "f", Line: 7, Section: "Part", Machine: "b", Command: "three", Code: 3},
		{File: "f", Line: 8, Section: "Part", Machine: "c", Command: "cat <<EOF\nx# not a command\nEOF"},
		{File: "f", Line: 11, Section: "Part", Machine: "c", User: "alice", Command: "four"},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("steps: got %#v, want %#v", got, want)
	}

	for _, bad := range []string{"```sh\na# one\n```\n", "```console\n"} {
		if _, err := Parse("f", bad); err == nil {
			t.Errorf("%q is accepted, want an error", bad)
		}
	}
}

func TestCompare(t *testing.T) {
	for _, test := range []struct {
		name, shown, printed string
		want                 bool
	}{
		{"figures", "took 950 ms for 1,024 KiB.", "took 1 min 2.5 s for 3 MiB.\n", true},
		{"dates", "at Fri Jan  1 10:00, 4be1f00d", "at Sat Feb 20 23:59, abcdefab\n", true},
		{"another leader", "a  leader\nb  follower", "a follower\nb leader\n", true},
		{"plurals", "1 file", "2 files\n", true},
		{"another disk", "main 0 unknown", "main 0 yes\n", true},
		{"progress", "done", "working\nstill working\rdone\n", true},
		{"omissions", "...\nOK: all...", "OK: all is well\n", true},
		{"part of a word", "login=...", "login=A2B\n", true},
		{"another word", "node a is up", "node a is down\n", false},
		{"another start", "OK: all...", "DANGER: all is lost\n", false},
		{"a longer line", "NAME SIZE", "NAME SIZE AGE\n", false},
		{"no output", "(output)", "", false},
	} {
		step := Step{Output: strings.Split(test.shown, "\n")}
		if err := step.Compare(test.printed); (err == nil) != test.want {
			t.Errorf("%s: got %v, want a match: %v", test.name, err, test.want)
		}
	}
}

func TestRewrite(t *testing.T) {
	file := filepath.Join(t.TempDir(), "page.md")
	const before = "```console\na# one \\\n  more\n(output)\na# two\nold\nlines\n```\nText\n"
	if err := os.WriteFile(file, []byte(before), 0o644); err != nil {
		t.Fatal(err)
	}
	steps, err := Read(file)
	if err != nil {
		t.Fatal(err)
	}

	for i, printed := range []string{"first  \n\nsecond\n", "third\n"} {
		if err := steps[i].rewrite(printed); err != nil {
			t.Fatal(err)
		}
	}

	const want = "```console\na# one \\\n  more\nfirst\n\nsecond\na# two\nthird\n```\nText\n"
	if got, err := os.ReadFile(file); string(got) != want {
		t.Errorf("the page: got %q, %v, want %q", got, err, want)
	}
}
