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

	"holdfast/test/manual"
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
	vpc := b.vpc
	switch verb {
	case "start":
		return b.startAWS()
	case "instance":
		return vpc.launch(args[0], args[1], strings.Join(args[2:], ""))
	case "volume":
		blank := len(args) > 1
		return vpc.addVolume(args[0], blank)
	case "policy":
		text, err := os.ReadFile(filepath.Join(b.site.machine(args[0]).dir, "root", args[1]))
		return errors.Join(err, vpc.SetPolicy(text))
	case "route":
		vpc.Change(func() { vpc.instances[args[1]].SourceDestCheck = false })
		vpc.SetRoute(args[0]+"/32", vpc.instances[args[1]])
		time.Sleep(awsDelay) // until the network has followed
	case "routed":
		return eventually(func() bool { return vpc.Routed(args[0]+"/32", vpc.instances[args[1]]) })
	case "record":
		return eventually(func() bool { return vpc.Record(args[0]) == args[1] })
	case "throttle":
		fault := awstest.Throttled(0)
		fault.From = vpc.instances[strings.Join(args[1:], "")]
		vpc.Inject(args[0], fault)
	case "recover":
		vpc.Inject(args[0], nil)
	case "terminate":
		vpc.Terminate(vpc.instances[args[0]])
	case "hang":
		vpc.Change(func() { vpc.instances[args[0]].Impaired = true })
		return host("ip", "link", "set", "to-"+args[0], "down")
	case "reconnect":
		return host("ip", "link", "set", "to-"+args[0], "up")
	case "state":
		return eventually(func() bool { return vpc.inState(args[0], args[1]) })
	case "reported":
		before := len(vpc.HealthReports())
		return eventually(func() bool { return slices.Contains(vpc.HealthReports()[before:], true) })
	case "snapshot":
		all := vpc.Volumes()
		vpc.AddSnapshot(all[len(all)-1], 0)
	case "outage":
		vpc.FailZone(args[0])
	case "probe":
		return vpc.startProbe(strings.Join(args, " "))
	case "pause":
		longest, err := vpc.probe.longestPause()
		b.t.Logf("| %s: the client's longest pause was %v", strings.Join(args, " "), longest.Round(10*time.Millisecond))
		return err
	case "stale":
		err := eventually(vpc.probe.ended)
		if err != nil || !strings.Contains(vpc.probe.complaint.String(), "BADSESSION") {
			complaint := vpc.probe.stop()
			return errors.New("the client has not been told that its state is gone: " + complaint)
		}
	default:
		return fmt.Errorf("unknown verb %q", verb)
	}
	return nil
}

// inState reports whether a machine's instance has an EC2 state, or is "unhealthy".
func (v *vpc) inState(name, state string) (matches bool) {
	instance := v.instances[name]
	v.Change(func() {
		matchesHealth := instance.Unhealthy && state == "unhealthy"
		matches = instance.State == state || matchesHealth
	})
	return matches
}

// eventually waits until a condition is met, and fails after the timeout.
func eventually(met func() bool) error {
	deadline := time.Now().Add(timeout)
	for !met() {
		if time.Now().After(deadline) {
			return fmt.Errorf("that has not happened after %v", timeout)
		}
		time.Sleep(50 * time.Millisecond)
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

// router makes the test's own namespace the machines' router.
const router = `set -e; ip link set lo up; ip link set br0 address 02:00:00:00:01:00
ip addr add 10.0.0.1/24 dev br0; ip addr add ` + endpoint + `/32 dev br0
cd /proc/sys/net/ipv4; echo 1 >ip_forward
echo 0 | tee conf/all/send_redirects conf/br0/send_redirects conf/all/rp_filter conf/br0/rp_filter`

// startAWS starts the model of AWS, and serves it to the machines.
func (b *book) startAWS() error {
	if err := host("sh", "-c", router); err != nil {
		return err
	}

	vpc := &vpc{
		b:         b,
		instances: map[string]*awstest.Instance{},
		machines:  map[*awstest.Instance]*machine{},
		loops:     map[string]string{},
		holders:   map[string]*machine{},
	}
	b.vpc = vpc

	options := awstest.Options{Range: "10.0.0.0/16", Delay: awsDelay, Effect: vpc.apply}
	if path, err := findMoto(); err != nil {
		b.t.Log("| moto is not installed, so the model answers by itself")
	} else {
		options.Moto = "http://127.0.0.1:5000"
		if err := vpc.startMoto(path); err != nil {
			return err
		}
	}

	vpc.Cloud = awstest.New(b.t, options)
	vpc.AddTable(false /* gateway */)
	vpc.AddTable(false /* gateway */)
	b.seen["vpc-1234abcd"] = vpc.VPC
	b.seen["Z0123456789ABC"] = vpc.HostedZone

	listener, err := net.Listen("tcp", endpoint+":80")
	if err != nil {
		return err
	}
	vpc.server = &http.Server{Handler: vpc.Handler(nil)}
	go func() { _ = vpc.server.Serve(listener) }() // until close
	return nil
}

// startMoto starts the emulator, and waits until it accepts connections.
func (v *vpc) startMoto(path string) error {
	v.moto = exec.Command(path, "-H", "127.0.0.1", "-p", "5000")
	if err := v.moto.Start(); err != nil {
		return err
	}

	listening := func() bool {
		conn, err := net.Dial("tcp", "127.0.0.1:5000")
		if err != nil {
			return false
		}
		return conn.Close() == nil
	}
	if err := eventually(listening); err != nil {
		return fmt.Errorf("start moto: %w", err)
	}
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
		_ = v.moto.Process.Kill()
		_ = v.moto.Wait() // it was killed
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
/bin/mount -t tmpfs none /srv/dev; cp -ax /dev/. /srv/dev; rm -f /srv/dev/xvd* /srv/dev/sd*
/bin/mount --bind /srv/dev /dev`

// launch makes a machine an instance.
func (v *vpc) launch(name, zone, group string) error {
	machine := v.b.site.machine(name)
	instance := v.Launch(zone, addresses[name]+"/24", group)
	v.Change(func() {
		v.instances[name] = instance
		v.machines[instance] = machine
	})
	v.b.seen["i-0"+strings.Repeat(name, 16)] = instance.ID

	script := fmt.Sprintf(install, filepath.Join(v.b.bin, "holdfast-aws"), instance.MAC)
	return v.b.run(&manual.Step{Machine: name, Command: script})
}

func (v *vpc) image(id string) string { return filepath.Join(v.b.site.dir, id) }

func (v *vpc) addVolume(zone string, blank bool) error {
	if blank {
		id := v.AddVolume(zone, "blank").ID
		return host("truncate", "-s", "4G", v.image(id))
	}

	id := v.AddVolume(zone, "nfs-master-volume").ID
	v.b.seen["vol-073769c7"] = id
	const format = `mkdir -p $0.d/work; cd $0.d; touch .NFSMASTER; echo hello >report; chmod 1777 work
		mkfs.ext4 -q -d . $0 4G`
	return host("sh", "-ec", format, v.image(id))
}

// apply implements awstest.Options.Effect.
func (v *vpc) apply(effect awstest.Effect) {
	target := v.machines[effect.Instance]
	inside := func(m *machine, script string) error {
		if out, err := m.command(context.Background(), "sh", "-ec", script).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", script, err, out)
		}
		return nil
	}

	device := strings.Replace(effect.Detail, "/sd", "/xvd", 1)
	var err error
	switch effect.Kind {
	case "route":
		err = host("ip", "route", "replace", effect.What, "via", effect.Instance.IP.String())
	case "attach":
		var loop string
		loop, err = v.loop(effect.What)
		if err == nil {
			// The machine's /dev is a copy, which lacks the loop devices that were created since.
			numbers := "$(tr : ' ' </sys/block/" + filepath.Base(loop) + "/dev)"
			err = inside(target, "rm -f "+device+"; mknod "+device+" b "+numbers)
			v.holders[effect.What] = target
		}
	case "detach":
		delete(v.holders, effect.What)
		err = inside(target, "if grep "+device+" /proc/mounts; then exit 1; fi; rm "+device)
	case "stop":
		v.powerOff(target)
		err = inside(target, "umount /var/lib/holdfast /mnt/nfs || true; rm -rf /run/holdfast-*")
	case "start":
		linkErr := host("ip", "link", "set", "to-"+target.name, "up")
		startErr := target.start()
		err = errors.Join(linkErr, startErr)
		if err == nil {
			err = target.startGroups()
		}
	case "snapshot":
		script := "cp --sparse=always " + v.image(effect.Detail) + " " + v.image(effect.What)
		if holder := v.holders[effect.Detail]; holder != nil {
			const freeze = "if mountpoint /mnt/nfs; then fsfreeze -f /mnt/nfs; trap 'fsfreeze -u /mnt/nfs' EXIT; fi; "
			err = inside(holder, freeze+script)
		} else {
			err = host("sh", "-c", script)
		}
	case "restore":
		err = host("cp", "--sparse=always", v.image(effect.Detail), v.image(effect.What))
	}

	if err != nil {
		v.b.t.Errorf("%s %s: %v", effect.Kind, effect.What, err)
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
func (v *vpc) powerOff(target *machine) {
	linkErr := host("ip", "link", "set", "to-"+target.name, "down")
	stopErr := target.stop(syscall.SIGKILL)
	if err := errors.Join(linkErr, stopErr); err != nil {
		v.b.t.Error(err)
	}
	target.stopWatch()

	// The machine's processes are those in its network namespace. The one that holds the
	// namespaces is spared, so that the machine can start again.
	own, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", target.host.Process.Pid))
	links, _ := filepath.Glob("/proc/[0-9]*/ns/net")
	for _, link := range links {
		pid, _ := strconv.Atoi(strings.Split(link, "/")[2])
		if ns, err := os.Readlink(link); err == nil && ns == own && pid != target.host.Process.Pid {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have exited
		}
	}

	if target.second != nil {
		_ = target.second.Wait() // it was killed
		target.second = nil
	}
}

// startWatch starts holdfast-aws.service.
func (m *machine) startWatch() error {
	m.mu.Lock()
	defer m.mu.Unlock()

	script := "exec holdfast-aws watch 2>>" + filepath.Join(m.dir, "watch.log")
	m.watch = m.command(context.Background(), "sh", "-c", script)
	return m.watch.Start()
}

func (m *machine) stopWatch() {
	m.mu.Lock()
	watch := m.watch
	m.watch = nil
	m.mu.Unlock()

	if watch != nil {
		_ = watch.Process.Signal(syscall.SIGTERM) // it may have exited
		_ = watch.Wait()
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

// startProbe replaces the probe with one that runs a command line, and waits for its first success.
func (v *vpc) startProbe(line string) error {
	if v.probe != nil {
		v.probe.stop()
	}

	ctx, cancel := context.WithCancel(context.Background())
	probe := &probe{cancel: cancel, done: make(chan struct{})}
	cmd := v.b.site.machine("client").command(ctx, "sh", "-c", line)
	cmd.Stderr = &probe.complaint
	out, err := cmd.StdoutPipe()
	if err != nil {
		cancel()
		return err
	}
	if err := cmd.Start(); err != nil {
		cancel()
		return err
	}

	v.probe = probe
	go func() {
		defer close(probe.done)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			if ns, err := strconv.ParseInt(lines.Text(), 10, 64); err == nil {
				probe.mu.Lock()
				probe.successes = append(probe.successes, time.Unix(0, ns))
				probe.mu.Unlock()
			}
		}
		_ = cmd.Wait() // its complaint says more
	}()

	_, err = probe.longestPause()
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
		complaint := p.stop()
		return 0, fmt.Errorf("the client is not being served (%v): %s", err, complaint)
	}

	for i := 1; i < len(seen); i++ {
		longest = max(longest, seen[i].Sub(seen[i-1]))
	}
	return longest, nil
}
