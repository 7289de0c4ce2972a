//go:build long

package alerts

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"holdfast/test/nodetest"
)

// TestPrometheus has a real Prometheus scrape a cluster under load. Every query of the dashboard
// must return data, and the rules must fire as nodes are killed.
func TestPrometheus(t *testing.T) {
	unitTests := exec.Command("promtool", "test", "rules", "../../../deploy/prometheus/rules_test.yaml")
	if out, err := unitTests.CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
	rules, err := os.ReadFile("../../../deploy/prometheus/rules.yaml")
	if err != nil {
		t.Fatal(err)
	}

	c := nodetest.NewWithVolume(t, nodetest.Options{Fast: true})
	c.Workload()
	addr := c.Network + ".200:9090"
	const settings = "global: {scrape_interval: 2s, evaluation_interval: 1s}\n" +
		"rule_files: [rules.yaml]\n" +
		"scrape_configs: [{job_name: holdfast, static_configs: [{targets: [%q, %q, %q]}]}]\n"
	for name, text := range map[string]string{
		"rules.yaml": regexp.MustCompile(`for: \w+`).ReplaceAllString(string(rules), "for: 2s"),
		"prometheus.yaml": fmt.Sprintf(settings, c.Nodes[0].MetricsAddr(), c.Nodes[1].MetricsAddr(),
			c.Nodes[2].MetricsAddr()),
	} {
		if err := os.WriteFile(filepath.Join(c.Dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	server := exec.CommandContext(t.Context(), "prometheus", "--config.file=prometheus.yaml",
		"--storage.tsdb.path=tsdb", "--web.listen-address="+addr, "--log.level=error")
	server.Dir = c.Dir
	server.Stderr = os.Stderr
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = server.Wait() })

	variables := strings.NewReplacer("$job", "holdfast", "$volume", ".*", "$__rate_interval", "1m")
	returnsData := func(expr string) {
		t.Helper()
		type sample struct{ Value [2]any }
		var answer struct {
			Error string
			Data  struct{ Result []sample }
		}
		nodetest.Await(t, func() bool {
			time.Sleep(50 * time.Millisecond)
			resp, err := http.PostForm("http://"+addr+"/api/v1/query", url.Values{"query": {variables.Replace(expr)}})
			if err != nil {
				return false
			}
			defer resp.Body.Close()

			answer.Data.Result = nil
			if err := json.NewDecoder(resp.Body).Decode(&answer); err != nil {
				return false
			}
			return slices.ContainsFunc(answer.Data.Result, func(s sample) bool { return s.Value[1] != "NaN" })
		}, func() string { return fmt.Sprintf("no data for %s: %+v", expr, answer) })
	}

	returnsData(`sum(up) == 3 and min(holdfast_clients_served) == 1`)
	// The other rules depend on this machine's disk.
	returnsData(`absent(ALERTS{alertname=~"Holdfast(ClientsWait|CopyBehind|NoMetrics|DiskCorrupts)"})`)

	first := c.Leader()
	c.Kill(first)
	returnsData(`ALERTS{alertstate="firing", alertname="HoldfastNoMetrics", instance="` + first.MetricsAddr() + `"}`)
	returnsData(
		`ALERTS{alertstate="firing", alertname="HoldfastNeedsYou", code="node-silent", node="` + first.Name + `"}`)
	returnsData(`ALERTS{alertstate="firing", alertname="HoldfastCopyBehind", volume="v", replica="` + first.Name + `"}`)
	returnsData(`absent(ALERTS{alertname="HoldfastClientsWait"})`)
	for _, name := range regexp.MustCompile(`holdfast_\w+`).FindAllString(string(rules), -1) {
		returnsData(name)
	}

	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	text, err := os.ReadFile("../../../deploy/grafana/holdfast.json")
	c.Must(err)
	c.Must(json.Unmarshal(text, &dashboard))
	if len(dashboard.Panels) == 0 {
		t.Fatal("the dashboard has no panels")
	}
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			// A default value would hide a wrong query.
			expr, _, _ := strings.Cut(target.Expr, " or ")
			returnsData(expr)
			returnsData(target.Expr)
		}
	}

	c.Kill(c.Leader())
	returnsData(`ALERTS{alertstate="firing", alertname="HoldfastClientsWait"}`)
}
