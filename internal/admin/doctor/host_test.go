package doctor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"holdfast/client/api"
)

// summed returns the result of a check on a host.
func summed(t *testing.T, machine *host, cfg *Config, id string) api.Finding {
	t.Helper()
	for _, c := range checks {
		if c.id == id {
			return c.result(t.Context(), machine, cfg)
		}
	}
	t.Fatalf("there is no check %s", id)
	return api.Finding{}
}

const (
	tcpHeader = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n"
	// All addresses, port 2049; 127.0.0.1, port 7420; a connection from port 111.
	tcpSockets = tcpHeader +
		"   0: 00000000:0801 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1001 1 " +
		"0000000000000000 100 0 0 10 0\n" +
		"   1: 0100007F:1CFC 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1002 1 " +
		"0000000000000000 100 0 0 10 0\n" +
		"   2: 0100007F:006F 0100007F:1234 01 00000000:00000000 00:00000000 00000000     0        0 1003 1 " +
		"0000000000000000 100 0 0 10 0\n"
	tcp6Sockets = tcpHeader +
		"   0: 00000000000000000000000000000000:006F 00000000000000000000000000000000:0000 0A 00000000:00000000 " +
		"00:00000000 00000000     0        0 1004 1 0 100 0 0 10 0\n"
)

func TestPorts(t *testing.T) {
	tests := []struct {
		name  string
		files map[string]string
		cfg   Config
		want  api.FindingStatus
		says  string
	}{
		{"free", nil, Config{Listen: ":7420", NFS: []string{":2049"}}, api.FindingOK, "Port 2049 (NFS) is free"},
		{
			"kernel",
			map[string]string{"proc/net/tcp": tcpSockets},
			Config{NFS: []string{":2049"}},
			api.FindingProblem,
			"by the kernel",
		},
		{
			"ganesha",
			map[string]string{
				"proc/net/tcp": tcpSockets,
				"proc/77/comm": "ganesha.nfsd\n",
				"proc/77/fd/5": "-> socket:[1001]",
			},
			Config{NFS: []string{":2049"}},
			api.FindingProblem,
			"ganesha.nfsd",
		},
		{
			"holdfast",
			map[string]string{
				"proc/net/tcp": tcpSockets,
				"proc/77/comm": "holdfast\n",
				"proc/77/fd/5": "-> socket:[1001]",
			},
			Config{NFS: []string{"192.0.2.1:2049"}},
			api.FindingOK,
			"Holdfast is listening on port 2049",
		},
		{
			"another address",
			map[string]string{"proc/net/tcp": tcpSockets},
			Config{Listen: "192.0.2.1:7420"},
			api.FindingOK,
			"7420 (other nodes) is free",
		},
		{
			"any address",
			map[string]string{"proc/net/tcp": tcpSockets},
			Config{Listen: ":7420"},
			api.FindingProblem,
			"7420",
		},
		{
			"a name",
			map[string]string{"proc/net/tcp": tcpSockets},
			Config{Listen: "n1.example:7420"},
			api.FindingProblem,
			"7420",
		},
		{
			"rpcbind",
			map[string]string{
				"proc/net/tcp":  tcpSockets,
				"proc/net/tcp6": tcp6Sockets,
				"proc/9/comm":   "rpcbind\n",
				"proc/9/fd/4":   "-> socket:[1004]",
			},
			Config{Portmap: true},
			api.FindingOK,
			"rpcbind has port 111",
		},
		{
			"something else for port 111",
			map[string]string{
				"proc/net/tcp":  tcpSockets,
				"proc/net/tcp6": tcp6Sockets,
				"proc/9/comm":   "nc\n",
				"proc/9/fd/4":   "-> socket:[1004]",
			},
			Config{Portmap: true},
			api.FindingWarning,
			"by nc",
		},
		{
			"a connection only",
			map[string]string{"proc/net/tcp": tcpSockets},
			Config{Portmap: true},
			api.FindingOK,
			"111",
		},
		{"nonsense", nil, Config{Listen: "here"}, api.FindingProblem, `"here"`},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			result := summed(t, fakeHost(t, tt.files), &tt.cfg, "ports")
			if result.Status != tt.want || !strings.Contains(result.Found, tt.says) {
				t.Errorf("it is %s: %q; want %s with %q", result.Status, result.Found, tt.want, tt.says)
			}
		})
	}
}

func TestServers(t *testing.T) {
	for _, tt := range []struct {
		files map[string]string
		want  api.FindingStatus
		says  string
	}{
		{map[string]string{"proc/1/comm": "systemd\n"}, api.FindingOK, "none"},
		{map[string]string{"proc/fs/nfsd/threads": "0\n"}, api.FindingOK, "none"},
		{map[string]string{"proc/fs/nfsd/threads": "8\n"}, api.FindingWarning, "8 threads"},
		{
			map[string]string{"proc/5/comm": "ganesha.nfsd\n", "proc/6/comm": "ganesha.nfsd\n"},
			api.FindingWarning,
			"Ganesha",
		},
		{map[string]string{"proc/5/comm": "rpcbind\n"}, api.FindingOK, "rpcbind is running"},
	} {
		result := summed(t, fakeHost(t, tt.files), &Config{}, "servers")
		if result.Status != tt.want || !strings.Contains(result.Found, tt.says) {
			t.Errorf("with the files %v: got %s: %q; want %s with %q",
				tt.files, result.Status, result.Found, tt.want, tt.says)
		}
	}
}

func TestDisk(t *testing.T) {
	const sda, vda = "sys/devices/pci/block/sda/", "sys/devices/virtio/block/vda/"
	machine := fakeHost(t, map[string]string{
		sda + "queue/rotational": "1\n", sda + "queue/write_cache": "write back\n", sda + "device/vendor": "ATA     \n",
		sda + "sda1/partition":   "1\n",
		"sys/dev/block/8:0":      "-> ../../devices/pci/block/sda",
		"sys/dev/block/8:1":      "-> ../../devices/pci/block/sda/sda1",
		vda + "queue/rotational": "1\n", vda + "queue/write_cache": "write through\n",
		"sys/dev/block/254:0": "-> ../../devices/virtio/block/vda",
	})

	for number, want := range map[string]disk{
		"8:0":   {name: "sda", rotational: true, hasWriteCache: true},
		"8:1":   {name: "sda", rotational: true, hasWriteCache: true},
		"254:0": {name: "vda", virtual: true},
		"0:42":  {},
	} {
		if got := machine.diskAt(number); got != want {
			t.Errorf("%s is %+v, want %+v", number, got, want)
		}
	}
}

const mountinfo = `22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda1 rw,errors=remount-ro
30 22 8:1 / /srv rw,noatime shared:9 - ext4 /dev/sda1 rw,nobarrier
31 30 8:17 / /srv/my\040data rw,sync - xfs /dev/sdb1 rw,attr2
32 22 0:5 / /dev rw - devtmpfs udev rw
`

func TestMounts(t *testing.T) {
	all := fakeHost(t, map[string]string{"proc/self/mountinfo": mountinfo}).mounts()
	for dir, want := range map[string]string{
		"/":                     "/",
		"/var/lib/holdfast":     "/",
		"/srv":                  "/srv",
		"/srv/x":                "/srv",
		"/srvx":                 "/",
		"/srv/my data/holdfast": "/srv/my data",
	} {
		if got, ok := all.Find(dir); !ok || got.Point != want {
			t.Errorf("%s is on %+v, want %s", dir, got, want)
		}
	}

	for dir, want := range map[string]api.FindingStatus{
		"/var":         api.FindingOK,
		"/srv":         api.FindingProblem,
		"/srv/my data": api.FindingWarning,
	} {
		m, _ := all.Find(dir)
		var result api.Finding
		summarize(&result, evaluateMount(m))
		if result.Status != want {
			t.Errorf("%s: got %s (%s), want %s", dir, result.Status, result.Found, want)
		}
	}
}

func TestExisting(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}

	link := filepath.Join(dir, "link")
	if err := errors.Join(os.Mkdir(filepath.Join(dir, "disk"), 0o700), os.Symlink("disk", link)); err != nil {
		t.Fatal(err)
	}

	for directory, want := range map[string]string{
		dir:                dir,
		dir + "/a/b":       dir,
		link:               dir + "/disk",
		link + "/holdfast": dir + "/disk",
	} {
		if got, err := nearestExistingDir(directory); err != nil || got != want {
			t.Errorf("%s: %s, %v; want %s", directory, got, err, want)
		}
	}
}

func TestClock(t *testing.T) {
	machine := fakeHost(t, map[string]string{"proc/7/comm": "chronyd\n"})
	result := summed(t, machine, &Config{}, "clock")
	if !strings.Contains(result.Found, "chronyd") && result.Status != api.FindingSkipped {
		t.Errorf("clock: got %+v, want it to name chronyd or be skipped", result)
	}
}

func TestLowPortIsAllowed(t *testing.T) {
	files := map[string]string{
		"proc/self/status": "Name:\tx\nCapEff:\t0000000000000000\n",
		"proc/sys/net/ipv4/ip_unprivileged_port_start": "0\n",
	}
	result := summed(t, fakeHost(t, files), &Config{Portmap: true}, "capabilities")
	if result.Status != api.FindingOK {
		t.Errorf("with unprivileged low ports: got %s (%s), want OK", result.Status, result.Found)
	}

	delete(files, "proc/sys/net/ipv4/ip_unprivileged_port_start")
	result = summed(t, fakeHost(t, files), &Config{Portmap: true}, "capabilities")
	if result.Status != api.FindingProblem {
		t.Errorf("with privileged low ports: got %s (%s), want a problem", result.Status, result.Found)
	}
}

func TestFirewall(t *testing.T) {
	commands := func(outputs map[string]string) func(context.Context, string, ...string) (string, error) {
		return func(_ context.Context, name string, _ ...string) (string, error) {
			out, ok := outputs[name]
			switch {
			case !ok:
				return "", exec.ErrNotFound
			case out == "denied":
				return "", errors.New("exit status 1")
			}
			return out, nil
		}
	}

	read := func(name string) string {
		b, err := os.ReadFile("testdata/" + name)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}

	tests := []struct {
		name    string
		outputs map[string]string
		want    api.FindingStatus
		says    string
	}{
		{"none", nil, api.FindingSkipped, "Neither"},
		{"not allowed to look", map[string]string{"nft": "denied"}, api.FindingSkipped, "cannot be read"},
		{"empty", map[string]string{"nft": ""}, api.FindingOK, "No incoming packets for Holdfast's ports are dropped"},
		{"open", map[string]string{"nft": read("nft-open")}, api.FindingOK, "allow Holdfast's ports"},
		{"closed", map[string]string{"nft": read("nft-closed")}, api.FindingWarning, "no rule allows port 2049"},
		{"sets", map[string]string{"nft": read("nft-sets")}, api.FindingOK, "named sets"},
		{"last rule", map[string]string{"nft": read("nft-last")}, api.FindingWarning, "no rule allows port 7420"},
		{
			"drops",
			map[string]string{
				"nft": "table inet f {\nchain i {\ntype filter hook input priority 0; policy accept;\n" +
					"tcp dport { 111, 2000-2100 } drop\n}\n}\n",
			},
			api.FindingWarning,
			"drops packets for port 2049",
		},
		{
			"other port",
			map[string]string{
				"nft": "table inet f {\nchain i {\ntype filter hook input priority 0; policy accept;\n" +
					"udp dport 2049 drop\n}\n}\n",
			},
			api.FindingOK,
			"No incoming packets for Holdfast's ports are dropped",
		},
		{
			"iptables closed",
			map[string]string{
				"iptables": "-P INPUT DROP\n-P OUTPUT ACCEPT\n-A INPUT -p tcp -m tcp --dport 22 -j ACCEPT\n",
			},
			api.FindingWarning,
			"no rule allows port 7420",
		},
		{
			"iptables open",
			map[string]string{
				"iptables": "-P INPUT DROP\n-A INPUT -p tcp -m multiport --dports 22,2049,7000:8000 -j ACCEPT\n",
			},
			api.FindingOK,
			"allow Holdfast's ports",
		},
		{
			"iptables last rule",
			map[string]string{
				"iptables": "-P INPUT ACCEPT\n-A INPUT -p tcp -m tcp --dport 22 -j ACCEPT\n" +
					"-A INPUT -j REJECT --reject-with icmp-host-prohibited\n",
			},
			api.FindingWarning,
			"port 2049",
		},
		{"iptables below nft", map[string]string{
			"nft": "table ip filter {\nchain INPUT {\ntype filter hook input priority 0; policy drop;\n" +
				"meta l4proto tcp xt match \"multiport\" counter packets 0 bytes 0 accept\n}\n}\n",
			"iptables": "-P INPUT DROP\n-A INPUT -p tcp -m multiport --dports 2049,7420 -j ACCEPT\n",
		}, api.FindingOK, "allow Holdfast's ports"},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			machine := fakeHost(t, nil)
			machine.command = commands(tt.outputs)

			result := summed(t, machine, &Config{Listen: ":7420", NFS: []string{":2049"}}, "firewall")
			if result.Status != tt.want || !strings.Contains(result.Found, tt.says) {
				t.Errorf("it is %s: %q; want %s with %q", result.Status, result.Found, tt.want, tt.says)
			}
		})
	}
}

func TestFirewallWithOpposingRules(t *testing.T) {
	rules := parseIptables("-A INPUT -p tcp --dport 7420 -j DROP\n-A INPUT -p tcp --dport 7420 -j ACCEPT\n")
	got := fmt.Sprint(evaluateFirewall(rules, []requiredPort{{port: 7420}}))
	if !strings.Contains(got, "another drops") {
		t.Errorf("got %s, want both rules mentioned", got)
	}
}

func TestFirewallUDP(t *testing.T) {
	const tcp = "-P INPUT DROP\n-A INPUT -p tcp -m multiport --dports 111,2049 -j ACCEPT\n"
	ports := []requiredPort{{port: 111}, {port: 2049}}

	rules := parseIptables(tcp + "-A INPUT -p udp --dport 111 -j ACCEPT\n")
	got := fmt.Sprint(evaluateFirewall(rules, ports))
	if !strings.Contains(got, "2049/udp") || strings.Contains(got, "111/") || strings.Contains(got, "/tcp") {
		t.Errorf("with 2049/udp closed: got %s, want only that port named", got)
	}

	rules = parseNft("type filter hook input priority 0; policy drop;\n" +
		"meta l4proto { tcp, udp } th dport { 111, 2049 } accept\n")
	got = fmt.Sprint(evaluateFirewall(rules, ports))
	if !strings.Contains(got, "allow Holdfast's ports") {
		t.Errorf("with all ports open: got %s, want \"allow Holdfast's ports\"", got)
	}
}

func TestParsePorts(t *testing.T) {
	for _, tt := range []struct {
		in    string
		want  []portRange
		named bool
	}{
		{"22 2049 7000-8000 counter", []portRange{{22, 22}, {2049, 2049}, {7000, 8000}}, false},
		{"1:5", []portRange{{1, 5}}, false},
		{"@nfs", nil, true},
		{"70000", nil, false},
		{"", nil, false},
	} {
		if got, named := parsePorts(strings.Fields(tt.in)); !reflect.DeepEqual(got, tt.want) || named != tt.named {
			t.Errorf("parsePorts(%q): got %v, %v; want %v, %v", tt.in, got, named, tt.want, tt.named)
		}
	}
}

// FuzzParse checks that no output of commands or the kernel makes a check panic.
func FuzzParse(f *testing.F) {
	f.Add("cpu  10 20 30 40 50 60 70 250 0 0")
	f.Add("MemTotal: 16000000 kB\n")
	f.Add("-P INPUT DROP\n-A INPUT -p tcp -m multiport --dports 22,2049,7000:8000 -j ACCEPT\n")
	for _, name := range []string{"nft-open", "nft-closed", "nft-sets", "nft-last"} {
		b, err := os.ReadFile("testdata/" + name)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(string(b))
	}

	f.Fuzz(func(t *testing.T, output string) {
		_ = evaluateMemory(parseMeminfo(output))
		_ = evaluateKernel(output)
		for _, r := range []ruleset{parseNft(output), parseIptables(output)} {
			if len(evaluateFirewall(r, []requiredPort{{port: 2049}})) == 0 {
				t.Errorf("got no finding from the rules %+v, want at least one", r)
			}
		}
	})
}
