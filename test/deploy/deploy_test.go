// Package deploy checks the files in the deploy directory with the tools that read them. The tests
// that boot machines with these files are in packaging and test/lab.
package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"

	"holdfast/internal/cli/forming"
	"holdfast/internal/cluster/config"
)

const root = "../../deploy"

func read(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// files returns the files that user data writes, by path.
func files(t *testing.T, userData string) map[string]string {
	t.Helper()
	var doc struct {
		Files []struct{ Path, Content string } `yaml:"write_files"`
	}
	if err := yaml.Unmarshal([]byte(userData), &doc); err != nil {
		t.Fatal(err)
	}

	all := map[string]string{}
	for _, f := range doc.Files {
		all[f.Path] = f.Content
	}
	return all
}

// setting returns a variable of setup.env, as the shell reads it.
func setting(t *testing.T, files map[string]string, name string) string {
	t.Helper()
	script := files["/etc/holdfast/setup.env"] + "\nprintf %s \"$" + name + `"`
	out, err := exec.Command("sh", "-euc", script).CombinedOutput()
	if err != nil {
		t.Fatalf("read %s from setup.env: %v: %s", name, err, out)
	}
	return string(out)
}

// checkNode checks the user data of a cluster's machine, and returns the cluster's machines.
func checkNode(t *testing.T, userData string) []forming.Machine {
	t.Helper()
	all := files(t, userData)
	spec, err := config.ParseSpec("first-cluster.yaml", []byte(all["/etc/holdfast/first-cluster.yaml"]))
	if err != nil || len(spec.Volumes) != 1 {
		t.Errorf("first-cluster.yaml: got %+v, %v; want one volume", spec, err)
	}

	var machines []string
	for _, word := range strings.Fields(setting(t, all, "FORM")) {
		if strings.Contains(word, "=") {
			machines = append(machines, word)
		}
	}

	plan, err := forming.ParsePlan("test", machines)
	if err != nil {
		t.Fatal(err)
	}
	return plan.Machines
}

// TestExamples checks the examples with Holdfast's own parsers and with the shell.
func TestExamples(t *testing.T) {
	node := read(t, "cloud-init/node.yaml")
	single := read(t, "cloud-init/single-instance.yaml")
	checkNode(t, node)
	if _, err := config.ParseSpec("cluster.yaml", []byte(read(t, "ansible/cluster.yaml"))); err != nil {
		t.Error(err)
	}

	// User data cannot include other files.
	const install = "/usr/local/sbin/holdfast-install"
	if script := files(t, node)[install]; script == "" || script != files(t, single)[install] {
		t.Errorf("the copies of %s differ", install)
	}

	for _, userData := range []string{node, single} {
		for path, text := range files(t, userData) {
			if !strings.HasPrefix(text, "#!/bin/sh") {
				continue
			}
			if out, err := exec.Command("sh", "-nc", text).CombinedOutput(); err != nil {
				t.Errorf("%s: %v: %s", path, err, out)
			}
		}
	}
}

// TestChartRules checks the copy of the alerting rules, because a chart cannot read other files.
func TestChartRules(t *testing.T) {
	want, _ := os.ReadFile(root + "/prometheus/rules.yaml")
	if got, err := os.ReadFile(root + "/helm/holdfast/files/rules.yaml"); err != nil || string(got) != string(want) {
		t.Errorf(
			"the chart's rules are out of date: copy deploy/prometheus/rules.yaml to deploy/helm/holdfast/files (%v)",
			err)
	}
}
