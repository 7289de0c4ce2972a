package repairs

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cli"
	"holdfast/internal/cli/evidence"
	"holdfast/internal/cli/loadgen"
	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// newZebraFleet creates a cluster in which every name contains "zebra". It has the node zebra1 and
// the given others, of which zebraw is a witness. The small volume keeps measurements short.
func newZebraFleet(t *testing.T, others ...string) *clitest.Fleet {
	site := clitest.NewFleet(t, "")
	site.Add("zebra1")
	onFirst := site.On("zebra1")
	onFirst(cli.ExitOK, "init", "--name", "zebra1", "--cluster", "zebracorp")
	site.Await("zebra1", "", "status")

	for _, name := range others {
		site.Add(name)
		node := site.Machines[name]
		if name == "zebraw" {
			node.Role = cluster.RoleWitness
		}

		var token api.TokenResult
		site.Decode("zebra1", &token, "node", "add", "--role", string(node.Role))
		site.On(name)(cli.ExitOK, "join", token.Address, "--token", token.Token, "--name", name)
		site.Await(name, "", "node", "list")
	}

	onFirst(cli.ExitOK, "volume", "create", "zebravol", "--address", "10.0.0.100/24", "--size", "10MiB",
		"--export", "/zebradata", "--client", "10.0.0.0/24:rw,no_root_squash")
	site.AwaitInSync(1 + len(others))
	return site
}

// anonymousReport runs `drill --report` on a machine, checks that neither form of the report has a
// name, a path or an address, and returns both.
func anonymousReport(site *clitest.Fleet, name string, code int, flags ...string) (*evidence.Report, string) {
	site.T.Helper()
	path := filepath.Join(site.Dir, "zebra.md")
	ran := site.Run(name, "", append([]string{"drill", "--calm", "10ms", "--report", path, "-o", "json"}, flags...)...)

	var output drillJSON
	err := json.Unmarshal([]byte(ran.Out), &output)
	if err != nil || ran.Code != code || output.Report == nil || output.OK != (code == cli.ExitOK) {
		site.T.Fatalf("drill: got %+v (decoding: %v), want a report and exit code %d", ran, err, code)
	}

	page, readErr := os.ReadFile(path)
	encoded, encodeErr := json.Marshal(output.Report)
	site.Must(readErr, encodeErr)
	for _, private := range []string{"zebra", "10.0.0.", site.Dir} {
		if both := string(page) + string(encoded); strings.Contains(both, private) {
			site.T.Errorf("want no %q in the report, got:\n%s", private, both)
		}
	}
	return output.Report, string(page)
}

// TestDrillReport writes a report on a client of a healthy cluster, and one on a node after a power
// failure.
func TestDrillReport(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newZebraFleet(t, "zebra2", "zebraw")
		site.Await("zebra1", "", "status")
		site.Add("zebrapc")
		cert := filepath.Join(site.Dir, "zebra.pem")
		site.On("zebra1")(cli.ExitOK, "cert", "create", "zebrauser", "--out", cert)

		report, page := anonymousReport(site, "zebrapc", cli.ExitOK, "--node", "10.0.0.1", "--cert", cert, "--back")
		clitest.Mentions(t, page, "The measurement is complete", "The drill passed", "ran on a client",
			"Copies of the volume: 2", "between heartbeats: 20 ms",
			"| 3 | witness", "| node 1 | node 2 |", "| node 2 | node 1 |")
		if strings.Contains(page, "not measured") || report.Speed.SequentialWrite.Count != 1 {
			t.Errorf("speed: got %+v, want all steps, and 1 MiB of 10 for the large file", report.Speed)
		}
		for _, node := range report.Nodes {
			hasHardware := node.Cores > 0 && node.MemoryBytes > 0 && node.Kernel != ""
			if !hasHardware || len(node.RoundTrips) != 2 {
				t.Errorf("got %+v, want the hardware and 2 round trips", node)
			}
			for _, check := range node.Checks {
				if check.ID == "other" {
					t.Errorf("got the checks %v, want all of them in the report's vocabulary", node.Checks)
				}
			}
		}

		// The alerts, the failover's cause and the drill's error now all have names in them.
		site.AwaitInSync(3)
		site.PowerOff(site.Leader())
		survivor := site.Leader().Name
		site.Await(survivor, "stopped responding", "events", "failovers")

		report, page = anonymousReport(site, survivor, cli.ExitFailed, "--to", "zebra9")
		clitest.Mentions(t, page, "The measurement is complete", "The drill could not take place", "did not answer",
			"ran on node", "took over from node", "detection")
		if len(report.Failovers) != 1 || len(report.Cluster.Alerts) == 0 {
			t.Errorf("want alerts and only the unplanned failover, got:\n%s", page)
		}
	})
}

// TestDrillReportOfOneNode also checks what failures and interrupts leave behind.
func TestDrillReportOfOneNode(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newZebraFleet(t)
		onNode := site.On("zebra1")
		_, page := anonymousReport(site, "zebra1", cli.ExitOK)
		clitest.Mentions(t, page, "The measurement is complete", "There was no drill", "ran on node 1, the leader")

		// Interrupt a measurement once it has created its small files.
		mounted := site.Mount("4.1", "/zebradata").(*nfsclient.V4)
		ctx, interrupt := context.WithCancel(site.Context())
		defer interrupt()
		speed, err := loadgen.Measure(ctx, mounted, "interrupted", func(step string) {
			if strings.Contains(step, "concurrent") {
				interrupt()
			}
		})
		if !errors.Is(err, context.Canceled) || speed.Create.Count == 0 || speed.ConcurrentWrite.Count > 0 {
			t.Errorf("got %+v and %v, want an interruption after the small files", speed, err)
		}
		leftover := func(entry nfsclient.DirEntry) error {
			t.Errorf("got %s, want an empty export", entry.Name)
			return nil
		}
		site.Must(mounted.ReadDir(site.Context(), mounted.Root(), false /* attrs */, leftover))

		dir := t.TempDir()
		for _, path := range []string{dir, filepath.Join(dir, "missing", "report.md")} {
			clitest.Mentions(t, onNode(cli.ExitFailed, "drill", "--report", path), "the report cannot be written")
		}

		path := filepath.Join(dir, "report.md")
		site.Must(os.WriteFile(path, []byte("earlier"), 0o600))
		onNode(cli.ExitOK, "export", "add", "zebravol", "/closed", "--client", "10.0.0.0/24:ro")
		clitest.Mentions(t, onNode(cli.ExitFailed, "drill", "--export", "/closed", "--report", path),
			"no report was written")

		content, readErr := os.ReadFile(path)
		files, listErr := os.ReadDir(dir)
		site.Must(readErr, listErr)
		if string(content) != "earlier" || len(files) != 1 {
			t.Errorf("after a failure: got %q among %v, want only the earlier report", content, files)
		}
	})
}

// drillJSON is what `holdfast drill -o json` prints.
type drillJSON struct {
	Volume string `json:"volume"`
	api.DrillResult
	OK     bool             `json:"ok"`
	Report *evidence.Report `json:"report"`
}
