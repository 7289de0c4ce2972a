package cli

import (
	"context"
	"flag"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"

	"holdfast/examples"
	"holdfast/internal/cluster/config"
)

var update = flag.Bool("update", false, "write the golden files anew")

func TestMain(m *testing.M) {
	time.Local = time.UTC
	_ = os.Unsetenv("HOLDFAST_DATA")
	_ = os.Unsetenv("HOLDFAST_CERT")
	os.Exit(m.Run())
}

// volatile matches output that differs between runs.
var volatile = []struct {
	re   *regexp.Regexp
	text string
}{
	{regexp.MustCompile(`hf1-[A-Za-z0-9]+`), "hf1-TOKEN"},
	{regexp.MustCompile(`maintenance until \d[-:\d ]+`), "maintenance until TIME"},
	{regexp.MustCompile(`/tmp/\S*?/\d+`), "DIR"},
}

// golden compares text with a file in testdata.
func golden(t *testing.T, name, got string) {
	t.Helper()
	for _, v := range volatile {
		got = v.re.ReplaceAllString(got, v.text)
	}

	path := filepath.Join("testdata", name)
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}

	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), got); diff != "" {
		t.Errorf("%s differs (-want +got; run with -update if that is right):\n%s", path, diff)
	}
}

// TestExitCodes checks that failing command lines exit with the documented code and say what to do.
func TestExitCodes(t *testing.T) {
	dir := t.TempDir()
	file := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}

	good := file("good.yaml", examples.Node)
	bad := file("bad.yaml", "log:\n  level: loud\n")
	typo := file("typo.yaml", "dat: /x\n")
	none := "no node is running on " + dir

	for _, tt := range []struct {
		args []string
		code int
		out  string
		err  string
	}{
		{[]string{}, ExitOK, "holdfast demo", ""},
		{[]string{"--version"}, ExitOK, "v1.2.3", ""},
		{[]string{"version"}, ExitOK, "holdfast v1.2.3, cluster version ", ""},
		{[]string{"frobnicate"}, ExitUsage, "", `unknown command "frobnicate"`},
		{[]string{"help", "check"}, ExitUsage, "", "did you mean `holdfast volume check`?"},
		{[]string{"help", "volume", "check"}, ExitOK, "holdfast volume check", ""},
		{[]string{"volume"}, ExitUsage, "", "volume needs a subcommand: see `holdfast volume --help`"},
		{[]string{"volume", "shwo"}, ExitUsage, "", "did you mean `holdfast volume show`?"},
		{[]string{"status", "--frob"}, ExitUsage, "", "unknown flag: --frob: see `holdfast status --help`"},
		{[]string{"status", "extra"}, ExitUsage, "", "extra"},
		{[]string{"status", "-o", "xml"}, ExitUsage, "", `unknown output format "xml"`},
		{[]string{"status", "--data", dir}, ExitFailed, "", none},
		{[]string{"status", "--nagios", "--data", dir}, nagiosUnknown, "HOLDFAST UNKNOWN - " + none, ""},
		{[]string{"volume", "check", "--data", dir}, ExitFailed, "", none},
		{[]string{"move", "--data", dir}, ExitFailed, "", none},
		{[]string{"config", "diff", "-f", file("spec.yaml", examples.Cluster), "--data", dir}, ExitUsage, "", none},
		{[]string{"config", "apply", "--data", dir}, ExitUsage, "", "use -f FILE"},
		{[]string{"status", "--node", "h"}, ExitUsage, "", "holdfast cert add"},
		{[]string{"status", "--cert", good}, ExitUsage, "", "specify the node with --node"},
		{[]string{"status", "--node", "h", "--cert", good}, ExitUsage, "", "the file must contain"},
		{[]string{"status", "--node", "h", "--cert", good, "--data", dir}, ExitUsage, "", "use only one of them"},
		{[]string{"serve", "--config", good, "--check"}, ExitOK, "no errors found", ""},
		{
			[]string{"serve", "--config", good, "--check", "--data", "/srv/x"},
			ExitOK,
			"the data directory is /srv/x",
			"",
		},
		{
			[]string{"serve", "--config", good, "--check", "-o", "json"},
			ExitOK,
			"\"data\": \"/var/lib/holdfast\",\n",
			"",
		},
		{[]string{"serve", "--config", bad, "--check"}, ExitUsage, "", "bad.yaml:2:10: log.level: "},
		{[]string{"serve", "--config", bad}, ExitUsage, "", "bad.yaml:2:10: log.level: "},
		{[]string{"serve", "--config", typo, "--check"}, ExitUsage, "", `"data"`},
		{[]string{"serve", "--config", filepath.Join(dir, "none.yaml")}, ExitUsage, "", "none.yaml"},
		{[]string{"join", "h:1"}, ExitUsage, "", "holdfast node add"},
		{[]string{"join", "h:1", "--token", "hf1-short"}, ExitUsage, "", "it is truncated"},
		{[]string{"join", "h:1", "--token", filepath.Join(dir, "none")}, ExitUsage, "", "read the token"},
		{
			[]string{"drill", "--calm", "-1s"},
			ExitUsage,
			"",
			`invalid argument "-1s" for "--calm" flag: must be at least 1ms`,
		},
		{[]string{"drill", "--calm", "2h"}, ExitUsage, "", "must be at most 1h"},
		{[]string{"demo", "--calm", "soon"}, ExitUsage, "", "is not a duration"},
		{[]string{"demo", "--kills", "-1"}, ExitUsage, "", "must be at least 0"},
		{[]string{"demo", "--transfers", "99999999999999999999"}, ExitUsage, "", "too large"},
		{[]string{"demo", "--writers", "0"}, ExitUsage, "", "must be at least 1"},
		{[]string{"events", "-n", "-1"}, ExitUsage, "", "must be at least 0"},
		{[]string{"node", "add", "--lifetime", "0s"}, ExitUsage, "", "must be at least 1s"},
		{[]string{"node", "add", "--lifetime", "99999h"}, ExitUsage, "", "must be at most 8760h"},
		{[]string{"cert", "create", "ann", "--lifetime", "-1h"}, ExitUsage, "", "must be at least 1m"},
		{[]string{"node", "roll", "--run", "true", "--timeout", "0"}, ExitUsage, "", "must be at least 1s"},
		{[]string{"standby", "a", "--timeout", "-1s"}, ExitUsage, "", "must be at least 0s"},
		{[]string{"node", "maintenance", "on", "--for", "-1s"}, ExitUsage, "", "must be at least 0s"},
		{[]string{"init", "--tick", "-20ms", "--data", dir}, ExitUsage, "", "must be at least 0s"},
		{[]string{"init", "--tick", "1m", "--data", dir}, ExitUsage, "", "a tick must be between"},
		{[]string{"init", "--tick", "1ns", "--data", dir}, ExitUsage, "", "a tick must be between"},
	} {
		t.Run(strings.Join(tt.args, " "), func(t *testing.T) {
			code, out, errOut := run(tt.args...)
			hasTexts := strings.Contains(out, tt.out) && strings.Contains(errOut, tt.err)
			unwantedError := tt.err == "" && errOut != ""
			if code != tt.code || !hasTexts || unwantedError {
				t.Errorf("exit code %d, want %d\nstdout: %s\nwant %q\nstderr: %s\nwant %q",
					code, tt.code, out, tt.out, errOut, tt.err)
			}
			if errOut != "" && !strings.HasPrefix(errOut, "holdfast: ") {
				t.Errorf(`stderr: got %q, want the prefix "holdfast: "`, errOut)
			}
		})
	}
}

// TestHelp checks that every command has a summary, an example that starts with the program's name,
// and exit codes.
func TestHelp(t *testing.T) {
	var check func(c *cobra.Command)
	check = func(c *cobra.Command) {
		t.Run(c.CommandPath(), func(t *testing.T) {
			if c.Short == "" || c.Long == "" || !strings.Contains(c.Example, "holdfast ") {
				t.Errorf("got short %q, long %q, example %q; want both texts and a holdfast command",
					c.Short, c.Long, c.Example)
			}
			if c.Runnable() && !strings.Contains(c.Long, "Exit code:") {
				t.Errorf(`got the description %q, want "Exit code:" in it`, c.Long)
			}

			args := slices.Concat(strings.Fields(c.CommandPath())[1:], []string{"--help"})
			code, out, errOut := run(args...)
			showsExample := strings.Contains(out, "Examples:") && strings.Contains(out, strings.TrimSpace(c.Example))
			if code != ExitOK || errOut != "" || !showsExample {
				t.Errorf("--help: want success and the example, got exit code %d, stderr %q and:\n%s",
					code, errOut, out)
			}
		})

		for _, sub := range c.Commands() {
			check(sub)
		}
	}

	check(newRoot(&options{out: io.Discard, errOut: io.Discard}))
}

func TestEverydayCommandsAreAtTheTop(t *testing.T) {
	var names []string
	for _, c := range Command("test").Commands() {
		names = append(names, c.Name())
	}

	for _, name := range []string{"status", "move", "standby", "drill"} {
		if !slices.Contains(names, name) {
			t.Errorf("%s is a command for every day, and must stay at the top", name)
		}
	}
}

func TestPrintable(t *testing.T) {
	for in, want := range map[string]string{
		"":                      "",
		"Linux NFSv4.2 ws":      "Linux NFSv4.2 ws",
		"a\x1b[31mb\n\x00":      "a?[31mb??",
		"\xff\xfe":              "��",
		strings.Repeat("ü", 41): strings.Repeat("ü", 39) + "…",
		strings.Repeat("ü", 40): strings.Repeat("ü", 40),
		"right\u202eto-left":    "right?to-left",
	} {
		if got := printable(in); got != want {
			t.Errorf("%q is shown as %q, want %q", in, got, want)
		}
	}
}

func TestTexts(t *testing.T) {
	for in, want := range map[time.Duration]string{
		0:                "0 s",
		59 * time.Second: "59 s",
		90 * time.Second: "1 min",
		90 * time.Minute: "1 h 30 min",
		50 * time.Hour:   "2 d 2 h",
	} {
		if got := durationText(in); got != want {
			t.Errorf("%v is shown as %q, want %q", in, got, want)
		}
	}
}

func TestFill(t *testing.T) {
	const in = "one two three\nfour five\n\n  stays as long as it is\nsix\n\nseven"
	const want = "one two\nthree four\nfive\n\n  stays as long as it is\nsix\n\nseven"
	if got := fill(in, 10); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestTable(t *testing.T) {
	table := newTable("NAME", "EMPTY", "STATE")
	table.row("ü", "", cell{"bad", bad})
	table.row("long name", "", "x")

	for _, tt := range []struct {
		color painter
		want  string
	}{
		{false, "NAME       STATE\nü          bad\nlong name  x\n"},
		{true, "\x1b[1mNAME\x1b[0m       \x1b[1mSTATE\x1b[0m\nü          \x1b[31;1mbad\x1b[0m\nlong name  x\n"},
	} {
		var b strings.Builder
		if err := table.print(&b, tt.color); err != nil || b.String() != tt.want {
			t.Errorf("got %q and error %v, want %q", b.String(), err, tt.want)
		}
	}
}

func TestLogger(t *testing.T) {
	logger := newLogger(config.Logging{Level: "warn", Format: "json"})
	logsInfo := logger.Enabled(context.Background(), slog.LevelInfo)
	logsWarn := logger.Enabled(context.Background(), slog.LevelWarn)
	if logsInfo || !logsWarn {
		t.Errorf("enabled levels: got info %t and warn %t, want only warn", logsInfo, logsWarn)
	}
	if _, ok := logger.Handler().(*slog.JSONHandler); !ok {
		t.Errorf("handler: got %T, want *slog.JSONHandler", logger.Handler())
	}
}
