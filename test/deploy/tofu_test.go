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

	"holdfast/internal/cli/forming"
	"holdfast/internal/network/link/linktest"
)

// startMoto starts the AWS emulator and returns its URL.
func startMoto(t *testing.T) string {
	listener, err := net.Listen("tcp", linktest.Loopback())
	if err != nil {
		t.Fatal(err)
	}
	listener.Close()
	address := listener.Addr().String()

	host, port, _ := net.SplitHostPort(address)
	cmd := exec.Command(tool(t, "moto", "moto_server"), "-H", host, "-p", port)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})

	deadline := time.Now().Add(2 * time.Minute)
	for {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			conn.Close()
			return startProxy(t, address)
		}
		if time.Now().After(deadline) {
			t.Fatalf("moto does not accept connections after two minutes: %v", err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

var rootDisk = regexp.MustCompile(`(&[\w.]*BlockDeviceMapping\.1\.Ebs\.)Encrypted=`)

// startProxy works around two gaps in moto: unlike EC2, it does not report the security groups that
// RunInstances gave to the primary interface as the instance's own, and it does not take the size
// of a root disk from the image.
func startProxy(t *testing.T, moto string) string {
	server := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(request *httputil.ProxyRequest) {
		request.Out.URL.Scheme = "http"
		request.Out.URL.Host = moto
		body, err := io.ReadAll(request.In.Body)
		if err != nil {
			t.Error(err)
		}

		if bytes.HasPrefix(body, []byte("Action=RunInstances&")) {
			body = bytes.ReplaceAll(body, []byte("&NetworkInterface.1.SecurityGroupId."), []byte("&SecurityGroupId."))
		}
		body = rootDisk.ReplaceAll(body, []byte("${1}VolumeSize=8$0"))
		request.Out.Body = io.NopCloser(bytes.NewReader(body))
		request.Out.ContentLength = int64(len(body))
	}})
	t.Cleanup(server.Close)
	return server.URL
}

// startLifecycleManager stands in for Data Lifecycle Manager, which moto lacks. It stores one
// policy and checks nothing.
func startLifecycleManager(t *testing.T) string {
	var mu sync.Mutex
	policy := map[string]any{
		"PolicyId":  "policy-0123456789abcdef0",
		"PolicyArn": "arn:aws:dlm:us-west-2:123456789012:policy/policy-0123456789abcdef0",
	}

	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()

		var changes map[string]any
		if err := json.NewDecoder(r.Body).Decode(&changes); err != nil && err != io.EOF {
			t.Errorf("decode a request for Data Lifecycle Manager: %v", err)
		}
		maps.Copy(policy, changes)
		_ = json.NewEncoder(w).Encode(map[string]any{"PolicyId": policy["PolicyId"], "Policy": policy})
	}))
	t.Cleanup(server.Close)
	return server.URL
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

// TestTofu applies all modules to moto, checks that a second plan is empty, and replaces a machine.
func TestTofu(t *testing.T) {
	binary := tool(t, "tofu", "tofu")
	tool(t, "", "cloud-init")
	providers := filepath.Join(filepath.Dir(binary), "../plugins/registry.terraform.io")
	if _, err := os.Stat(providers); err != nil {
		t.Fatalf("no AWS provider here: `./dev setup deploy` installs it (%v)", err)
	}

	dir, plugins := t.TempDir(), t.TempDir()
	const setup = `cp -r "$1/." "$2" && cp -r testdata "$2/tofu/test" &&
		mkdir -p "$3/registry.opentofu.org" && cp -rs "$4/." "$3/registry.opentofu.org"`
	if out, err := exec.Command("sh", "-c", setup, "sh", root, dir, plugins, providers).CombinedOutput(); err != nil {
		t.Fatalf("copy the modules and providers: %v: %s", err, out)
	}

	moto := startMoto(t)
	env := []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "TF_CLI_ARGS=-no-color", "AWS_ACCESS_KEY_ID=test",
		"AWS_SECRET_ACCESS_KEY=test", "AWS_EC2_METADATA_DISABLED=true", "AWS_MAX_ATTEMPTS=2",
		"AWS_ENDPOINT_URL=" + moto, "AWS_ENDPOINT_URL_DLM=" + startLifecycleManager(t),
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
		t.Errorf("the resources are %v, want 6 instances, 1 launch template and 2 SSM parameters", count)
	}

	const single, three = "module.single.", "module.three.module.cluster."
	boot := setting(t, files(t, named[single+"aws_launch_template.this"].Values.UserData), "BOOT")
	checkPolicy(t, named[single+"aws_iam_role_policy.boot"], "", append([]string{"boot"}, strings.Fields(boot)...)...)

	spec := files(t, named[three+`aws_instance.this["a"]`].Values.UserData)["/etc/holdfast/first-cluster.yaml"]
	checkPolicy(t, named[three+`aws_iam_role_policy.route["a"]`], spec, "-f", "/dev/stdin")

	// A machine that is gone must not know the secret with which the next one joins.
	const secret = "/holdfast/three/secret"
	const newAddress = "-var=host_number=20" // moto never frees that of a terminated instance
	before := parameter(t, moto, secret)
	tofu("apply", "-auto-approve", newAddress, "-replace="+three+`aws_instance.this["c"]`)
	if parameter(t, moto, secret) == before {
		t.Error("the secret after the replacement of a machine: got the old one, want a new one")
	}
	tofu("plan", "-detailed-exitcode", newAddress)
}

// parameter returns the value of an SSM parameter in the emulator at the URL moto.
func parameter(t *testing.T, moto, name string) string {
	t.Helper()
	query := strings.NewReader(`{"Name": "` + name + `", "WithDecryption": true}`)
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, moto, query)
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Content-Type", "application/x-amz-json-1.1")
	request.Header.Set("X-Amz-Target", "AmazonSSM.GetParameter")
	// The emulator takes the region and the service from this header, and checks no signature.
	request.Header.Set("Authorization", "AWS4-HMAC-SHA256 Credential=test/20270101/us-west-2/ssm/aws4_request")

	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	var answer struct{ Parameter struct{ Value string } }
	if err := json.NewDecoder(response.Body).Decode(&answer); err != nil || answer.Parameter.Value == "" {
		t.Fatalf("parameter %s: got %s and %v, want a value", name, response.Status, err)
	}
	return answer.Parameter.Value
}

// checkPolicy compares a policy's actions with those that holdfast-aws asks for.
func checkPolicy(t *testing.T, policy resource, input string, args ...string) {
	t.Helper()
	cmd := exec.Command("go", append([]string{"run", "./cmd/holdfast-aws", "policy"}, args...)...)
	var errOut strings.Builder
	cmd.Dir = "../../cloud/aws"
	cmd.Stdin = strings.NewReader(input)
	cmd.Stderr = &errOut
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%q: %v\n%s", cmd.Args, err, &errOut)
	}

	got := actions(t, policy.Values.Policy)
	want := actions(t, string(out))
	if len(want) == 0 || !slices.Equal(got, want) {
		t.Errorf("%s allows %q, want %q", policy.Address, got, want)
	}
}

// actions returns the distinct actions of an IAM policy, sorted.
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

// checkResource checks the settings that matter for a resource of its type.
func checkResource(t *testing.T, applied resource) {
	values := applied.Values
	switch applied.Type {
	case "aws_ssm_parameter":
		if values.Value != "" {
			t.Error("the secret is in the state")
		}

	case "aws_iam_role_policy":
		hasWildcard := strings.Contains(values.Policy, `:*"`)
		witnessUsesEC2 := strings.Contains(applied.Address, `["w"]`) && strings.Contains(values.Policy, "ec2:")
		if hasWildcard || witnessUsesEC2 {
			t.Errorf("the policy is %s, want no wildcard action, and no EC2 action for the witness", values.Policy)
		}

	case "aws_ebs_volume":
		if !values.Encrypted {
			t.Error("the disk is not encrypted")
		}

	case "aws_launch_template":
		if !bytes.Contains(values.Mappings, []byte(`"encrypted":"true"`)) {
			t.Errorf("the root disk is not encrypted: %s", values.Mappings)
		}
		checkLaunchSettings(t, applied)

	case "aws_instance":
		if len(values.Root) != 1 || !values.Root[0].Encrypted {
			t.Errorf("the root disk is not encrypted: %+v", values.Root)
		}
		checkMember(t, applied)
		checkLaunchSettings(t, applied)
	}
}

// checkMember checks that an instance's user data lists it among the cluster's machines.
func checkMember(t *testing.T, instance resource) {
	values := instance.Values
	machines := checkNode(t, values.UserData)
	listed := slices.ContainsFunc(machines, func(machine forming.Machine) bool {
		sameName := strings.HasSuffix(instance.Address, `["`+machine.Name+`"]`)
		samePlace := machine.Peer == values.PrivateIP+":7420" && machine.Zone == values.Zone
		rightRole := (machine.Role == "witness") == (machine.Name == "w")
		return sameName && samePlace && rightRole
	})

	if !listed || len(machines) != 3 || files(t, values.UserData)["/etc/holdfast/secret"] != "" {
		t.Errorf("the machine at %s in %s: want user data that lists it among 3 and has no secret, got\n%s",
			values.PrivateIP, values.Zone, values.UserData)
	}
}

// checkLaunchSettings checks the user data and metadata options of an instance or launch template.
func checkLaunchSettings(t *testing.T, applied resource) {
	values := applied.Values
	checkSchema(t, values.UserData)
	if got := setting(t, files(t, values.UserData), "ENCRYPTED"); got != "yes" {
		t.Errorf("ENCRYPTED is %q, want yes", got)
	}

	if len(values.UserData) > maxUserDataBytes {
		t.Errorf("got %d bytes of user data, want at most %d", len(values.UserData), maxUserDataBytes)
	}
	if len(values.Metadata) != 1 || values.Metadata[0].Tokens != "required" {
		t.Errorf("the metadata options are %+v, want tokens to be required", values.Metadata)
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

	cmd := exec.Command(tool(t, "", "cloud-init"), "schema", "--config-file", file)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("cloud-init rejects the user data: %v\n%s", err, out)
	}
}

func TestSchema(t *testing.T) {
	for _, name := range []string{"node.yaml", "single-instance.yaml"} {
		checkSchema(t, read(t, "cloud-init/"+name))
	}
}
