//go:build deploy

package deploy

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"holdfast/internal/network/link/linktest"
)

// startMoto starts the AWS emulator and returns its URL.
func startMoto(t *testing.T) string {
	ln, err := net.Listen("tcp", linktest.Loopback())
	if err != nil {
		t.Fatal(err)
	}
	ln.Close()
	host, port, _ := net.SplitHostPort(ln.Addr().String())
	cmd := exec.Command(tool(t, "moto", "moto_server"), "-H", host, "-p", port)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		conn, err := net.Dial("tcp", ln.Addr().String())
		if err == nil {
			conn.Close()
			return startProxy(t, ln.Addr().String())
		}
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

var rootDisk = regexp.MustCompile(`(&[\w.]*BlockDeviceMapping\.1\.Ebs\.)Encrypted=`)

// startProxy works around two gaps in moto: unlike EC2, it does not report the security groups that
// RunInstances gave to the primary interface as the instance's own, and it does not take the size
// of a root disk from the image.
func startProxy(t *testing.T, moto string) string {
	srv := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.Out.URL.Scheme = "http"
		r.Out.URL.Host = moto
		body, err := io.ReadAll(r.In.Body)
		if err != nil {
			t.Error(err)
		}
		if bytes.HasPrefix(body, []byte("Action=RunInstances&")) {
			body = bytes.ReplaceAll(body, []byte("&NetworkInterface.1.SecurityGroupId."), []byte("&SecurityGroupId."))
		}
		body = rootDisk.ReplaceAll(body, []byte("${1}VolumeSize=8$0"))
		r.Out.Body = io.NopCloser(bytes.NewReader(body))
		r.Out.ContentLength = int64(len(body))
	}})
	t.Cleanup(srv.Close)
	return srv.URL
}

// startLifecycleManager stands in for Data Lifecycle Manager, which moto lacks. It stores one
// policy and checks nothing.
func startLifecycleManager(t *testing.T) string {
	var mu sync.Mutex
	policy := map[string]any{"PolicyId": "policy-0123456789abcdef0", "PolicyArn": "arn:aws:dlm:us-west-2:123456789012:policy/policy-0123456789abcdef0"}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		var changes map[string]any
		if err := json.NewDecoder(r.Body).Decode(&changes); err != nil && err != io.EOF {
			t.Error(err)
		}
		maps.Copy(policy, changes)
		_ = json.NewEncoder(w).Encode(map[string]any{"PolicyId": policy["PolicyId"], "Policy": policy})
	}))
	t.Cleanup(srv.Close)
	return srv.URL
}

// module is a part of the output of `tofu show -json`.
type module struct {
	Resources []resource
	Children  []module `json:"child_modules"`
}

type resource struct {
	Address, Type string
	Values        struct {
		UserData  string `json:"user_data"`
		PrivateIP string `json:"private_ip"`
		Zone      string `json:"availability_zone"`
		Policy    string
		Value     string
		Encrypted bool
		Root      []struct{ Encrypted bool } `json:"root_block_device"`
		Mappings  json.RawMessage            `json:"block_device_mappings"`
		Metadata  []struct {
			Tokens string `json:"http_tokens"`
		} `json:"metadata_options"`
	}
}

func (m module) all() []resource {
	all := m.Resources
	for _, child := range m.Children {
		all = append(all, child.all()...)
	}
	return all
}

// TestTofu applies all modules to moto, and checks that a second plan is empty.
func TestTofu(t *testing.T) {
	binary := tool(t, "tofu", "tofu")
	tool(t, "", "cloud-init")
	providers := filepath.Join(filepath.Dir(binary), "../plugins/registry.terraform.io")
	if _, err := os.Stat(providers); err != nil {
		t.Fatalf("no AWS provider here: `./dev setup deploy` installs it (%v)", err)
	}
	dir, plugins := t.TempDir(), t.TempDir()
	const setup = `cp -r "$1/." "$2" && cp -r testdata "$2/tofu/test" && mkdir -p "$3/registry.opentofu.org" && cp -rs "$4/." "$3/registry.opentofu.org"`
	if out, err := exec.Command("sh", "-c", setup, "sh", root, dir, plugins, providers).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	env := []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "TF_CLI_ARGS=-no-color", "AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=test", "AWS_EC2_METADATA_DISABLED=true", "AWS_MAX_ATTEMPTS=2",
		"AWS_ENDPOINT_URL=" + startMoto(t), "AWS_ENDPOINT_URL_DLM=" + startLifecycleManager(t),
	}
	tofu := func(args ...string) []byte {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), binary, args...)
		cmd.Dir = filepath.Join(dir, "tofu/test")
		cmd.Env = env
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("tofu %q: %v\n%s", args, err, out)
		}
		return out
	}
	tofu("fmt", "-check", "-diff", "-recursive", "..")
	tofu("init", "-plugin-dir", plugins)
	tofu("apply", "-auto-approve", "-parallelism=20")
	tofu("plan", "-detailed-exitcode")

	var state struct {
		Values struct {
			Root module `json:"root_module"`
		}
	}
	if err := json.Unmarshal(tofu("show", "-json"), &state); err != nil {
		t.Fatal(err)
	}
	count := map[string]int{}
	named := map[string]resource{}
	for _, r := range state.Values.Root.all() {
		if r.Type == "aws_launch_template" {
			text, err := base64.StdEncoding.DecodeString(r.Values.UserData)
			if err != nil {
				t.Fatal(err)
			}
			r.Values.UserData = string(text)
		}
		count[r.Type]++
		named[r.Address] = r
		t.Run(r.Address, func(t *testing.T) { checkResource(t, r) })
	}
	if count["aws_instance"] != 6 || count["aws_launch_template"] != 1 || count["aws_ssm_parameter"] != 2 {
		t.Errorf("the resources are %v", count)
	}

	const single, three = "module.single.", "module.three.module.cluster."
	boot := setting(t, files(t, named[single+"aws_launch_template.this"].Values.UserData), "BOOT")
	checkPolicy(t, named[single+"aws_iam_role_policy.boot"], "", append([]string{"boot"}, strings.Fields(boot)...)...)
	spec := files(t, named[three+`aws_instance.this["a"]`].Values.UserData)["/etc/holdfast/first-cluster.yaml"]
	checkPolicy(t, named[three+`aws_iam_role_policy.route["a"]`], spec, "-f", "/dev/stdin")
}

// checkPolicy compares a policy's actions with those that holdfast-aws asks for.
func checkPolicy(t *testing.T, r resource, input string, args ...string) {
	t.Helper()
	cmd := exec.Command("go", append([]string{"run", "./cmd/holdfast-aws", "policy"}, args...)...)
	var errOut strings.Builder
	cmd.Dir, cmd.Stdin, cmd.Stderr = "../../cloud/aws", strings.NewReader(input), &errOut
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%q: %v\n%s", cmd.Args, err, &errOut)
	}
	if got, want := actions(t, r.Values.Policy), actions(t, string(out)); len(want) == 0 || !slices.Equal(got, want) {
		t.Errorf("%s allows %q, want %q", r.Address, got, want)
	}
}

func actions(t *testing.T, policy string) (all []string) {
	t.Helper()
	var doc struct{ Statement []struct{ Action []string } }
	if err := json.Unmarshal([]byte(policy), &doc); err != nil {
		t.Fatal(err)
	}
	for _, s := range doc.Statement {
		all = append(all, s.Action...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// maxUserDataBytes is the limit of EC2, which moto does not enforce.
const maxUserDataBytes = 16 << 10

func checkResource(t *testing.T, r resource) {
	v := r.Values
	switch r.Type {
	case "aws_ssm_parameter":
		if v.Value != "" {
			t.Error("the secret is in the state")
		}
		return
	case "aws_iam_role_policy":
		if strings.Contains(v.Policy, `:*"`) || (strings.Contains(r.Address, `["w"]`) && strings.Contains(v.Policy, "ec2:")) {
			t.Errorf("the policy is too wide: %s", v.Policy)
		}
		return
	case "aws_ebs_volume":
		if !v.Encrypted {
			t.Error("the disk is not encrypted")
		}
		return
	case "aws_launch_template":
		if !bytes.Contains(v.Mappings, []byte(`"encrypted":"true"`)) {
			t.Errorf("the root disk is not encrypted: %s", v.Mappings)
		}
	case "aws_instance":
		if len(v.Root) != 1 || !v.Root[0].Encrypted {
			t.Errorf("the root disk is not encrypted: %+v", v.Root)
		}
		listed := false
		machines := checkNode(t, v.UserData)
		for _, m := range machines {
			listed = listed || (strings.HasSuffix(r.Address, `["`+m.Name+`"]`) && m.Peer == v.PrivateIP+":7420" && m.Zone == v.Zone && (m.Role == "witness") == (m.Name == "w"))
		}
		if !listed || len(machines) != 3 || files(t, v.UserData)["/etc/holdfast/secret"] != "" {
			t.Errorf("the machine at %s in %s has the user data\n%s", v.PrivateIP, v.Zone, v.UserData)
		}
	default:
		return
	}
	checkSchema(t, v.UserData)
	if got := setting(t, files(t, v.UserData), "ENCRYPTED"); got != "yes" {
		t.Errorf("ENCRYPTED is %q", got)
	}
	if len(v.UserData) > maxUserDataBytes || len(v.Metadata) != 1 || v.Metadata[0].Tokens != "required" {
		t.Errorf("%d bytes of user data, and the metadata options %+v", len(v.UserData), v.Metadata)
	}
}

// tool returns the path of a program. `./dev setup deploy` installs some programs
// in environments of their own.
func tool(t *testing.T, environment, name string) string {
	t.Helper()
	cache, _ := os.UserCacheDir() // without one, only PATH counts
	for _, candidate := range []string{filepath.Join(cache, "holdfast-test", environment, "bin", name), name} {
		if path, err := exec.LookPath(candidate); err == nil {
			return path
		}
	}
	t.Fatalf("no %s here: `./dev setup deploy` installs it", name)
	return ""
}

// checkSchema checks user data with cloud-init.
func checkSchema(t *testing.T, userData string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "user-data")
	if err := os.WriteFile(file, []byte(userData), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(tool(t, "", "cloud-init"), "schema", "--config-file", file).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestSchema(t *testing.T) {
	for _, name := range []string{"node.yaml", "single-instance.yaml"} {
		checkSchema(t, read(t, "cloud-init/"+name))
	}
}
