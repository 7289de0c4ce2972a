//go:build integration || docs

package docs

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"holdfast/test/awstest"
)

const (
	// endpoint is the address of both the instance metadata service and the API.
	endpoint = "169.254.169.254"
	// awsDelay is how long the model takes to change anything. AWS takes longer for some changes.
	awsDelay = time.Second
)

// vpc makes the machines EC2 instances. The test's own namespace is their router, and applies the
// changes that the model of AWS accepts: routes, disks and power.
type vpc struct {
	*awstest.Cloud
	b         *book
	server    *http.Server
	moto      *exec.Cmd
	instances map[string]*awstest.Instance // by machine
	probe     *probe

	// Effects use the following fields, under the model's lock.
	machines map[*awstest.Instance]*machine
	loops    map[string]string   // devices by volume
	holders  map[string]*machine // by volume
}

// aws executes a directive of the form "aws VERB ...":
//
//	start                 start the model, in front of moto, with three route tables
//	instance a ZONE [ASG] make a machine an instance; i-0aaaaaaaaaaaaaaaa stands for its ID
//	volume ZONE [blank]   create an EBS volume with files; vol-073769c7 stands for its ID
//	policy a FILE         enforce the IAM policy in a file on a machine
//	route IP a            route an address to an instance, as a late call would
//	routed IP a           wait until all tables route an address to an instance
//	record NAME VALUE     wait for a DNS record
//	throttle ACTION [a]   fail an action for all instances or one, until "recover ACTION"
//	terminate a           terminate an instance
//	hang a                fail an instance's status checks, and cut it off until "reconnect a"
//	state a STATE         wait for an instance's state, or for "unhealthy"
//	reported              wait for a healthy metric; until then, the service may start the node
//	snapshot              take a scheduled snapshot of the newest volume
//	outage ZONE           make a zone fail
//	probe COMMAND         run a client that prints the time of each success, in nanoseconds
//	pause LABEL           wait for the client's next success, and log its longest pause
//	stale                 expect the client to fail because the server has dropped its state
func (b *book) aws(verb string, args []string) error {
	v := b.vpc
	switch verb {
	case "start":
		return b.startAWS()
	case "instance":
		return v.launch(args[0], args[1], strings.Join(args[2:], ""))
	case "volume":
		return v.addVolume(args[0], len(args) > 1)
	case "policy":
		text, err := os.ReadFile(filepath.Join(b.site.machine(args[0]).dir, "root", args[1]))
		return errors.Join(err, v.SetPolicy(text))
	case "route":
		v.Change(func() { v.instances[args[1]].Filtered = false })
		v.SetRoute(args[0]+"/32", v.instances[args[1]])
		time.Sleep(awsDelay) // until the network has followed
	case "routed":
		return eventually(func() bool { return v.Routed(args[0]+"/32", v.instances[args[1]]) })
	case "record":
		return eventually(func() bool { return v.Record(args[0]) == args[1] })
	case "throttle":
		f := awstest.Throttled(0)
		f.From = v.instances[strings.Join(args[1:], "")]
		v.Inject(args[0], f)
	case "recover":
		v.Inject(args[0], nil)
	case "terminate":
		v.Terminate(v.instances[args[0]])
	case "hang":
		v.Change(func() { v.instances[args[0]].Impaired = true })
		return host("ip", "link", "set", "to-"+args[0], "down")
	case "reconnect":
		return host("ip", "link", "set", "to-"+args[0], "up")
	case "state":
		return eventually(func() (is bool) {
			i := v.instances[args[0]]
			v.Change(func() { is = i.State == args[1] || (i.Unhealthy && args[1] == "unhealthy") })
			return is
		})
	case "reported":
		before := len(v.Healthy())
		return eventually(func() bool { return slices.Contains(v.Healthy()[before:], true) })
	case "snapshot":
		all := v.Volumes()
		v.AddSnapshot(all[len(all)-1], 0)
	case "outage":
		v.FailZone(args[0])
	case "probe":
		return v.startProbe(strings.Join(args, " "))
	case "pause":
		longest, err := v.probe.longestPause()
		b.t.Logf("| %s: the client's longest pause was %v", strings.Join(args, " "), longest.Round(10*time.Millisecond))
		return err
	case "stale":
		if err := eventually(v.probe.ended); err != nil || !strings.Contains(v.probe.complaint.String(), "BADSESSION") {
			return errors.New("the client has not been told that its state is gone: " + v.probe.stop())
		}
	default:
		return fmt.Errorf("unknown verb %q", verb)
	}
	return nil
}

func eventually(met func() bool) error {
	for deadline := time.Now().Add(timeout); !met(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			return fmt.Errorf("that has not happened after %v", timeout)
		}
	}
	return nil
}

// host runs a program in the test's own namespaces.
func host(program string, args ...string) error {
	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %q: %w: %s", program, args, err, out)
	}
	return nil
}

func findMoto() (string, error) {
	if cache, err := os.UserCacheDir(); err == nil {
		if path, err := exec.LookPath(filepath.Join(cache, "holdfast-test/moto/bin/moto_server")); err == nil {
			return path, nil
		}
	}
	return exec.LookPath("moto_server")
}

const router = `set -e; ip link set lo up; ip link set br0 address 02:00:00:00:01:00; ip addr add 10.0.0.1/24 dev br0; ip addr add ` + endpoint + `/32 dev br0
cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 | tee conf/all/send_redirects conf/br0/send_redirects conf/all/rp_filter conf/br0/rp_filter`

func (b *book) startAWS() error {
	if err := host("sh", "-c", router); err != nil {
		return err
	}
	v := &vpc{b: b, instances: map[string]*awstest.Instance{}, machines: map[*awstest.Instance]*machine{}, loops: map[string]string{}, holders: map[string]*machine{}}
	b.vpc = v
	o := awstest.Options{Range: "10.0.0.0/16", Delay: awsDelay, Effect: v.apply}
	if path, err := findMoto(); err != nil {
		b.t.Log("| moto is not installed, so the model answers by itself")
	} else {
		o.Moto, v.moto = "http://127.0.0.1:5000", exec.Command(path, "-H", "127.0.0.1", "-p", "5000")
		if err := v.moto.Start(); err != nil {
			return err
		}
		if err := eventually(func() bool { c, err := net.Dial("tcp", "127.0.0.1:5000"); return err == nil && c.Close() == nil }); err != nil {
			return fmt.Errorf("start moto: %w", err)
		}
	}
	v.Cloud = awstest.New(b.t, o)
	v.AddTable(false)
	v.AddTable(false)
	b.seen["vpc-1234abcd"], b.seen["Z0123456789ABC"] = v.VPC, v.HostedZone
	ln, err := net.Listen("tcp", endpoint+":80")
	if err != nil {
		return err
	}
	v.server = &http.Server{Handler: v.Handler(nil)}
	go v.server.Serve(ln) // until close
	return nil
}

func (v *vpc) close() {
	if v.probe != nil {
		v.probe.stop()
	}
	for _, m := range v.machines {
		m.stopWatch()
		if log, err := os.ReadFile(filepath.Join(m.dir, "watch.log")); err == nil && v.b.t.Failed() {
			v.b.t.Logf("holdfast-aws on %s:\n%s", m.name, log)
		}
		if log, err := os.ReadFile(filepath.Join(m.dir, "groups.log")); err == nil && v.b.t.Failed() {
			v.b.t.Logf("groups of %s:\n%s", m.name, log[max(0, len(log)-3000):])
		}
	}
	if v.server != nil {
		v.server.Close()
		v.Close()
		v.Change(func() {
			for _, m := range v.machines {
				v.powerOff(m)
			}
		})
	}
	if v.moto != nil {
		_, _ = v.moto.Process.Kill(), v.moto.Wait() // it is killed
	}
	if err := host("sh", "-c", "ip -4 addr flush dev br0; echo 0 >/proc/sys/net/ipv4/ip_forward"); err != nil {
		v.b.t.Error(err)
	}
}

// install makes a machine look as if the packages were installed on an instance. %[1]s is the
// program and %[2]s the MAC address.
const install = `set -e
ip link set eth0 address %[2]s
mkdir -p .aws /srv/sbin /srv/ocf/resource.d/holdfast /srv/dev /etc/alternatives
printf '[default]\nendpoint_url = http://` + endpoint + `\n' >.aws/config
echo holdfast:x:0:0::/:/bin/false >>/etc/passwd; echo holdfast:x:0: >>/etc/group
ln -sf /usr/bin/gawk /etc/alternatives/awk; ln -sf /usr/bin/which.debianutils /etc/alternatives/which
ln -s %[1]s /srv/sbin/fence_holdfast_aws
for agent in route address route53; do ln -s %[1]s /srv/ocf/resource.d/holdfast/aws-$agent; done
/bin/mount -t overlay -o lowerdir=/srv/sbin:/usr/sbin none /usr/sbin
/bin/mount -t overlay -o lowerdir=/srv/ocf:/usr/lib/ocf none /usr/lib/ocf
/bin/mount -t tmpfs none /srv/dev; cp -ax /dev/. /srv/dev; rm -f /srv/dev/xvd* /srv/dev/sd*; /bin/mount --bind /srv/dev /dev`

func (v *vpc) launch(name, zone, group string) error {
	m := v.b.site.machine(name)
	i := v.Launch(zone, addresses[name]+"/24", group)
	v.Change(func() { v.instances[name], v.machines[i] = i, m })
	v.b.seen["i-0"+strings.Repeat(name, 16)] = i.ID
	return v.b.run(&step{machine: name, command: fmt.Sprintf(install, filepath.Join(v.b.bin, "holdfast-aws"), i.MAC)})
}

func (v *vpc) image(id string) string { return filepath.Join(v.b.site.dir, id) }

func (v *vpc) addVolume(zone string, blank bool) error {
	id := v.AddVolume(zone, map[bool]string{false: "nfs-master-volume", true: "blank"}[blank]).ID
	if blank {
		return host("truncate", "-s", "4G", v.image(id))
	}
	v.b.seen["vol-073769c7"] = id
	return host("sh", "-ec", `mkdir -p $0.d/work; cd $0.d; touch .NFSMASTER; echo hello >report; chmod 1777 work; mkfs.ext4 -q -d . $0 4G`, v.image(id))
}

// apply implements awstest.Options.Effect.
func (v *vpc) apply(e awstest.Effect) {
	m := v.machines[e.Instance]
	inside := func(m *machine, script string) error {
		if out, err := m.command(context.Background(), "sh", "-ec", script).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", script, err, out)
		}
		return nil
	}
	device := strings.Replace(e.Detail, "/sd", "/xvd", 1)
	var err error
	switch e.Kind {
	case "route":
		err = host("ip", "route", "replace", e.What, "via", e.Instance.IP.String())
	case "attach":
		var loop string
		if loop, err = v.loop(e.What); err == nil {
			v.holders[e.What], err = m, inside(m, "cp -a "+loop+" "+device)
		}
	case "detach":
		delete(v.holders, e.What)
		err = inside(m, "if grep "+device+" /proc/mounts; then exit 1; fi; rm "+device)
	case "stop":
		v.powerOff(m)
		err = inside(m, "umount /var/lib/holdfast /mnt/nfs || true; rm -rf /run/holdfast-*")
	case "start":
		if err = errors.Join(host("ip", "link", "set", "to-"+m.name, "up"), m.start()); err == nil {
			err = m.startGroups()
		}
	case "snapshot":
		script := "cp --sparse=always " + v.image(e.Detail) + " " + v.image(e.What)
		if holder := v.holders[e.Detail]; holder != nil {
			err = inside(holder, "if mountpoint /mnt/nfs; then fsfreeze -f /mnt/nfs; trap 'fsfreeze -u /mnt/nfs' EXIT; fi; "+script)
		} else {
			err = host("sh", "-c", script)
		}
	case "restore":
		err = host("cp", "--sparse=always", v.image(e.Detail), v.image(e.What))
	}
	if err != nil {
		v.b.t.Errorf("%s %s: %v", e.Kind, e.What, err)
	}
}

// loop returns the loop device of a volume.
func (v *vpc) loop(id string) (_ string, err error) {
	if v.loops[id] == "" {
		v.loops[id], err = v.b.loopDevice(v.image(id))
	}
	return v.loops[id], err
}

// powerOff disconnects a machine and kills its processes.
func (v *vpc) powerOff(m *machine) {
	if err := errors.Join(host("ip", "link", "set", "to-"+m.name, "down"), m.stop(syscall.SIGKILL)); err != nil {
		v.b.t.Error(err)
	}
	m.stopWatch()
	own, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", m.host.Process.Pid))
	links, _ := filepath.Glob("/proc/[0-9]*/ns/net")
	for _, link := range links {
		pid, _ := strconv.Atoi(strings.Split(link, "/")[2])
		if ns, err := os.Readlink(link); err == nil && ns == own && pid != m.host.Process.Pid {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have exited
		}
	}
	if m.second != nil {
		_ = m.second.Wait() // it was killed
		m.second = nil
	}
}

// startWatch starts holdfast-aws.service.
func (m *machine) startWatch() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.watch = m.command(context.Background(), "sh", "-c", "exec holdfast-aws watch 2>>"+filepath.Join(m.dir, "watch.log"))
	return m.watch.Start()
}

func (m *machine) stopWatch() {
	m.mu.Lock()
	watch := m.watch
	m.watch = nil
	m.mu.Unlock()
	if watch != nil {
		_, _ = watch.Process.Signal(syscall.SIGTERM), watch.Wait() // it may have exited
	}
}

// probe is a client that works continuously.
type probe struct {
	cancel    context.CancelFunc
	done      chan struct{}
	complaint strings.Builder // valid once done is closed

	mu        sync.Mutex
	successes []time.Time
}

func (v *vpc) startProbe(line string) error {
	if v.probe != nil {
		v.probe.stop()
	}
	ctx, cancel := context.WithCancel(context.Background())
	p := &probe{cancel: cancel, done: make(chan struct{})}
	cmd := v.b.site.machine("client").command(ctx, "sh", "-c", line)
	cmd.Stderr = &p.complaint
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		cancel()
		return err
	}
	v.probe = p
	go func() {
		defer close(p.done)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			if ns, err := strconv.ParseInt(lines.Text(), 10, 64); err == nil {
				p.mu.Lock()
				p.successes = append(p.successes, time.Unix(0, ns))
				p.mu.Unlock()
			}
		}
		_ = cmd.Wait() // its complaint says more
	}()
	_, err = p.longestPause()
	return err
}

func (p *probe) ended() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// stop ends the client and returns its error output.
func (p *probe) stop() string {
	p.cancel()
	<-p.done
	return p.complaint.String()
}

// longestPause waits for a success, and returns the longest pause since the previous call.
func (p *probe) longestPause() (longest time.Duration, err error) {
	now := time.Now()
	var seen []time.Time
	err = eventually(func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		if n := len(p.successes); n > 0 && p.successes[n-1].After(now) {
			seen = slices.Clone(p.successes)
			p.successes = p.successes[n-1:]
		}
		return seen != nil || p.ended()
	})
	if seen == nil {
		return 0, fmt.Errorf("the client is not being served (%v): %s", err, p.stop())
	}
	for i := 1; i < len(seen); i++ {
		longest = max(longest, seen[i].Sub(seen[i-1]))
	}
	return longest, nil
}
