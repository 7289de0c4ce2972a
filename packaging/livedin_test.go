//go:build deploy

package packaging

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/test/compat"
)

// office is a site that has been lived in: three nodes with edited files and named disks, and the
// machine w, which is their client, their mail server and the NAS for their backups.
type office struct {
	*site
	// mailsRead is the number of mails that earlier steps have seen.
	mailsRead int
}

var officeNodes = []string{"a", "b", "c"}

// diaryScript holds a lock, and overwrites a file with a growing number until it fails. Overwriting
// must go on even while the volume is full.
const diaryScript = `#!/usr/bin/python3
import fcntl, itertools, os, time
diary = os.open("/mnt/diary", os.O_RDWR | os.O_CREAT)
fcntl.lockf(diary, fcntl.LOCK_EX)
for number in itertools.count(1):
    os.pwrite(diary, b"%8d\n" % number + bytes(8192), 0)
    os.fsync(diary)
    with open("/run/diary.new", "w") as progress:
        print(number, file=progress)
    os.rename("/run/diary.new", "/run/diary")
    time.sleep(1)
`

// mailScript accepts mail, and appends the subject and the text of each to a file, as one line.
const mailScript = `#!/usr/bin/python3
import asyncore, email, email.policy, smtpd
class Sink(smtpd.SMTPServer):
    def process_message(self, peer, sender, recipients, data, **options):
        mail = email.message_from_bytes(data, policy=email.policy.default)
        with open("/run/mail", "a") as box:
            print(mail["Subject"], "|", *mail.get_content().split(), file=box)
Sink(("0.0.0.0", 25), None)
asyncore.loop()
`

// TestLivedInSite runs the manual's procedures for the events that every site meets, one after
// another on the same machines. A client keeps a file open and locked through all of them.
func TestLivedInSite(t *testing.T) {
	o := newOffice(t)
	for _, step := range []struct {
		name string
		do   func()
	}{
		{"set up release 1.1", o.settleIn},
		{"upgrade", o.upgrade},
		{"second backup job", o.addBackupJob},
		{"full disk", o.fillDisk},
		{"dead disk", o.replaceDisk},
		{"replaced node", o.replaceNode},
		{"new export", o.exportSubdirectory},
		{"restore", o.restore},
	} {
		t.Log("== " + step.name)
		step.do()
		o.healthy(officeNodes...)
		o.awaitDiary()
	}
	o.must("a", "holdfast volume check main")
}

func newOffice(t *testing.T) *office {
	o := &office{site: newSite(t)}
	debian := o.debian
	copyModules(t, debian, "nfsv4", "nfsv3")
	debian.write("/etc/cloud/cloud-init.disabled", nil)
	debian.write("/var/tmp/holdfast_1.1.0.deb", releasedPackages(t, "1.1.0", compat.Release11).deb)
	debian.write("/var/tmp/holdfast_1.2.0.deb", buildPackage(t, "1.2.0").deb)
	// mount.nfs needs this file of the package netbase for NFSv3.
	debian.write("/etc/protocols", []byte("tcp 6 TCP\nudp 17 UDP\n"))
	debian.program("/usr/local/bin/diary", diaryScript)
	debian.program("/usr/local/bin/mail-sink", mailScript)

	// `node roll` reaches the nodes with SSH.
	debian.write("/root/.ssh/id_ed25519", []byte(o.read(filepath.Join(o.dir, "key"))))
	debian.write("/root/.ssh/config", []byte("StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\n"+
		"LogLevel error\nKexAlgorithms curve25519-sha256\n"))
	debian.run("chmod", "600", "/root/.ssh/id_ed25519")

	o.boot("a", "b", "c", "w")
	o.must("w", "dpkg --install /var/tmp/holdfast_1.2.0.deb; holdfast init --cluster nas --peer 10.0.0.19:7420; "+
		"holdfast volume create nas --listen 10.0.0.19:2049 --export /backups --client 10.0.0.0/24:rw,no_root_squash")
	return o
}

// must runs a script on a machine, and returns its output. Unlike await, it gives it one chance.
func (o *office) must(name, script string) string {
	o.t.Helper()
	out, err := o.ssh(name, "set -e; "+script)
	o.t.Logf("%s# %s\n%s", name, script, out)
	if err != nil {
		status, _ := o.ssh("a", "holdfast status")
		o.t.Fatalf("got %v, want success. The status is:\n%s", err, status)
	}
	return out
}

// says runs a script that must print something that matches each pattern.
func (o *office) says(name, script string, patterns ...string) {
	o.t.Helper()
	out := o.must(name, script)
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(out) {
			o.t.Errorf("%s# %s: the output lacks %q", name, script, pattern)
		}
	}
}

// awaitDiary waits until the client has written again, through the file that it opened first.
func (o *office) awaitDiary() {
	o.t.Helper()
	before := strings.TrimSpace(o.await("w", "cat /run/diary"))
	o.await("w", "! systemctl is-active diary || [ $(cat /run/diary) -gt "+before+" ]")
	o.must("w", "systemctl is-active diary || { journalctl --unit diary; false; }")
	o.says("a", "holdfast volume locks main", "10.0.0.19")
}

// awaitAlert waits for an alert with a code, and returns it.
func (o *office) awaitAlert(code string) api.Alert {
	o.t.Helper()
	out := o.await("a", fmt.Sprintf(
		`holdfast status -o json >/run/status; grep -q '"%s"' /run/status && cat /run/status`, code))
	var status api.Status
	if err := json.Unmarshal([]byte(out), &status); err != nil {
		o.t.Fatal(err)
	}
	alert := status.Alerts[slices.IndexFunc(status.Alerts, func(a api.Alert) bool { return a.Code == code })]
	o.t.Logf("alert: %+v", alert)
	return alert
}

// awaitMail waits for a new mail whose subject matches an extended regular expression.
func (o *office) awaitMail(subject string) {
	o.t.Helper()
	out := o.await("w", fmt.Sprintf(`grep -nE '^[^|]*(%s)' /run/mail | awk -F: '$1 > %d { print; found = 1; exit } `+
		`END { exit !found }' || { cut -d'|' -f1 /run/mail; false; }`, subject, o.mailsRead))
	o.t.Log("mail " + out)
	if _, err := fmt.Sscanf(out, "%d:", &o.mailsRead); err != nil {
		o.t.Fatal(err)
	}
}

// formatDisk gives a node an empty file system on /srv/big.
func (o *office) formatDisk(name string) {
	o.t.Helper()
	o.must(name, "mkfs.ext4 -qF -m 0 -e remount-ro /dev/ubdb; mount /srv/big")
}

// install prepares a blank machine.
func (o *office) install(name, version string) {
	o.t.Helper()
	o.must(name, "ip route add default via 10.0.0.90")
	o.must(name, "apt install -y /var/tmp/holdfast_"+version+".deb >/dev/null 2>&1; mkdir /srv/big /srv/backups; "+
		"echo '/dev/ubdb /srv/big ext4 nofail' >>/etc/fstab; "+
		"echo '10.0.0.19:/backups /srv/backups nfs nofail' >>/etc/fstab; mount /srv/backups; "+
		"echo 'cache: 32MiB' >>/etc/holdfast/holdfast.yaml; echo '# ask Ann first' >>/etc/holdfast/holdfast.env")
	o.formatDisk(name)
}

var joinCommand = regexp.MustCompile(`holdfast join .*`)

// join runs a command that prints another for a new node, and runs that one there.
func (o *office) join(name, invitation string) {
	o.t.Helper()
	o.must(name, joinCommand.FindString(o.must("a", invitation)))
}

func (o *office) settleIn() {
	for _, name := range officeNodes {
		o.install(name, "1.1.0")

		// Release 1.1 could not write to a directory for backups without this.
		o.must(name, "mkdir -p /srv/backups/main /etc/systemd/system/holdfast.service.d; "+
			"chown holdfast: /srv/backups/main; "+
			`printf '[Service]\nReadWritePaths=-/srv/backups/main\n' `+
			">/etc/systemd/system/holdfast.service.d/override.conf; systemctl daemon-reload")
	}
	o.must("a", "holdfast init --cluster office "+slowTiming)
	o.join("b", "holdfast node add")
	o.join("c", "holdfast node add")
	for _, name := range officeNodes {
		o.must(name, "holdfast node disk add big /srv/big")
	}

	o.must("w", "systemd-run --unit mail-sink mail-sink")
	o.must("a", "holdfast volume create main --address 10.0.0.50/24 --disk big --reserve 128MiB --export /home "+
		"--mode 0777 --client '10.0.0.0/24:rw,no_root_squash'")
	o.must("w", "mount -t nfs -o vers=4.2 10.0.0.50:/home /mnt; mkdir -p /mnt/ann/conf.d /mnt/web; "+
		"echo good >/mnt/ann/conf.d/site.conf; echo kept >/mnt/ann/letter; echo hello >/mnt/web/index.html; "+
		"systemd-run --unit diary diary")
	o.must("a", "holdfast export set main /home --snapshots daily=7; holdfast snapshot create main /home settled")
	o.must("a", "holdfast backup set main nightly --repository /srv/backups/main; holdfast backup run main")
	o.must("a", "holdfast alert add ops --to ops@example.com --from nfs@example.com --server 10.0.0.19:25 --tls none")
}

// upgrade also goes back once.
func (o *office) upgrade() {
	const settings = "cat /etc/holdfast/holdfast.* /etc/systemd/system/holdfast.service.d/*"
	before := map[string]string{}
	for _, name := range officeNodes {
		before[name] = o.await(name, settings)
	}

	for _, version := range []string{"1.2.0", "1.1.0", "1.2.0"} {
		o.must("a", "holdfast node roll --run 'ssh {host} apt install -y --allow-downgrades "+
			"/var/tmp/holdfast_"+version+".deb >/dev/null'")
		o.says("a", "holdfast node list", `(?s)(`+regexp.QuoteMeta(version)+`.*){3}`)
		for _, name := range officeNodes {
			if got := o.await(name, settings); got != before[name] {
				o.t.Errorf("with release %s, node %s has the settings:\n%s\nwant:\n%s",
					version, name, got, before[name])
			}
		}
		o.awaitDiary()
	}
	o.must("a", "holdfast node finalize-upgrade --yes")
}

// addBackupJob uses a directory that no unit mentions.
func (o *office) addBackupJob() {
	o.must("a", "mkdir /srv/backups/second; holdfast backup set main second --repository /srv/backups/second")
	o.must("a", "holdfast backup run main second")
}

func (o *office) fillDisk() {
	for _, step := range []struct{ share, subject string }{{"0.85", "8[0-9] % full"}, {"0.99", "nearly full"}} {
		missing := `df -B1 --output=used,avail /mnt | ` +
			`awk 'NR == 2 { printf "%.0f", ($1 + $2) * ` + step.share + ` - $1 }'`
		o.must("w", "fallocate -l $("+missing+") /mnt/ann/large"+step.share+"; df /mnt")
		o.awaitMail(step.subject)
	}

	o.says("w", "! dd if=/dev/zero of=/mnt/ann/larger bs=1M conv=fsync", "No space left")
	if alert := o.awaitAlert("volume-full"); !strings.Contains(alert.Remedy, "/home") {
		o.t.Errorf("the remedy is %q, want it to say what holds the space", alert.Remedy)
	}
	o.awaitMail("(DOWN|AT RISK).*full")
	o.awaitDiary()

	o.must("w", "rm /mnt/ann/large*")
}

// replaceDisk lets the disk of the volume's leader fail.
func (o *office) replaceDisk() {
	o.must("a", "holdfast move main --to c")
	o.must("c", "echo 1 >/sys/fs/ext4/ubdb/trigger_fs_error")
	o.awaitMail("disk big")
	o.awaitDiary()
	if events := o.must("a", "holdfast events -n 20"); strings.Contains(events, "stopped responding") {
		o.t.Error("the events say that a node has stopped responding, want them to name the disk")
	}

	o.await("c", "umount /srv/big")
	o.formatDisk("c")
	o.must("c", "holdfast node disk replace big")
}

// replaceNode ends with backups by the new node, whose unit has not been edited.
func (o *office) replaceNode() {
	o.boot("b")
	o.install("b", "1.2.0")
	o.await("a", "holdfast status | grep 'node replace b'")
	o.join("b", "holdfast node replace b")
	o.must("b", "holdfast node disk add big /srv/big")
	o.healthy(officeNodes...)

	o.must("a", "holdfast move main --to b; holdfast backup run main nightly; holdfast backup run main second")
}

func (o *office) exportSubdirectory() {
	o.says("a", "holdfast export add main /home/web --client 10.0.0.91:ro --yes",
		"stay in the snapshots, backups and quota of /home", "--add-client")
	o.await("w", "! touch /mnt/web/index.html")
	o.must("a", "holdfast export set main /home/web --add-client 10.0.0.0/24:rw,no_root_squash")

	o.await("w", "grep hello /mnt/web/index.html")
	o.must("w", "echo more >/mnt/web/more.html; echo private >/mnt/web/draft; mv /mnt/web/draft /mnt/ann/")
	o.must("a", "holdfast snapshot create main /home exported")
	o.await("w", "grep more /mnt/.snapshot/exported/web/more.html")
	o.says("w", "cat /mnt/.snapshot/settled/web/index.html /mnt/web/.snapshot/exported/more.html", "hello", "more")
	o.says("w", "mkdir /web; mount -t nfs -o vers=3,nolock 10.0.0.50:/home/web /web; ls /web /web/.snapshot",
		"more.html", "settled")
}

// restore brings back a directory that the client has mounted.
func (o *office) restore() {
	o.must("w", "mkdir /ann; mount -t nfs -o vers=4.2 10.0.0.50:/home/ann /ann; "+
		"echo bad >/ann/conf.d/site.conf; rm /ann/letter")
	o.must("a", "holdfast export file restore main /home/ann --snapshot settled --replace")
	o.await("w", "grep good /ann/conf.d/site.conf && grep kept /ann/letter")
	o.says("w", "cat /ann/conf.d/*; echo new >/ann/new; cat /mnt/ann/new", `^good\nnew\n$`)
}
