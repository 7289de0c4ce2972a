//go:build switch

package lab

import (
	"strconv"
	"strings"
	"syscall"
	"testing"
)

// listedDirs makes a large directory for each thing that may happen while a listing is paused:
// nothing, another listing on the same client, or a change.
const listedDirs = `for d in alone relisted changed; do
mkdir $d; (cd $d; seq -f '%0100g' 1500 | xargs touch); done; cd /
`

// pausedLister reads 100 names, waits, and then prints how the rest of the listing went. It calls
// getdents64 itself, because the C library may read a whole directory ahead.
const pausedLister = `my ($getdents, $dir, $state) = @ARGV;
sysopen(my $handle, $dir, 0) or die;
my (%seen, $count, $error);
while (1) {
	my $buffer = "\0" x 4096;
	my $size = syscall($getdents, fileno($handle), $buffer, 4096);
	$error = $size < 0 ? $! + 0 : 0;
	last if $size <= 0;
	for my $name ($buffer =~ /\d{100}/g) {
		$seen{$name} = 1;
		next unless ++$count == 100;
		mkdir("$state.paused");
		sleep(1) until -e "/tmp/resume";
	}
}
my $different = keys %seen;
print $error ? "failed" : $count == 1500 && $different == 1500 ? "complete" : "WRONG";
print ": $state, $count names, $different different, errno $error\n";
`

// pauseListings begins listings with each version. The returned function finishes them, and checks
// that each is complete or fails, and that new ones are complete.
func (s *oldServer) pauseListings(export string) (finish func()) {
	needPrograms(s.t, "perl")
	const eachDir = "for d in alone relisted changed; do "
	const isComplete = `test "$(ls -f $d | grep ^0 | sort | uniq -u | wc -l)" = 1500`

	// With small replies, the client caches only the start of each directory.
	s.each(0, "mount -t nfs -o vers=$v,nolock,rsize=16384 "+clusterAddr+":"+export+" /mnt/$v")
	sh(s.t, s.clients[0], "cat >/tmp/lister <<'END'\n"+pausedLister+"END")
	s.each(0, eachDir+`perl /tmp/lister `+strconv.Itoa(syscall.SYS_GETDENTS64)+` $d /tmp/$d$v >/tmp/$d$v.out 2>&1 &
until [ -e /tmp/$d$v.paused -o -s /tmp/$d$v.out ]; do sleep .2; done; done`)

	return func() {
		s.each(0, "d=relisted; "+isComplete+"; touch changed/new$v")
		out := s.each(0, "touch /tmp/resume; "+eachDir+
			"until [ -s /tmp/$d$v.out ]; do sleep .2; done; cat /tmp/$d$v.out; done")
		s.t.Log(out)

		for line := range strings.Lines(out) {
			if !strings.HasPrefix(line, "failed") && !strings.HasPrefix(line, "complete") {
				s.t.Errorf("a listing ended with %q, want it to be complete or to fail", line)
			}
		}
		if !strings.Contains(out, "failed") {
			s.t.Error("no listing failed, want at least one: the directories are too small to need the new server")
		}
		s.each(0, eachDir+isComplete+"; done")

		// This listing continues at the cookies of entries that it has removed.
		sh(s.t, s.clients[0], `cd /mnt/4.2/alone
perl -e 'opendir(D, "."); unlink while $_ = readdir(D)'; cd ..; rmdir alone`)
	}
}

func TestListingAcrossSwitch(t *testing.T) {
	t.Run("copy", func(t *testing.T) {
		needPrograms(t, "rpc.nfsd", "rpc.statd", "mount.nfs")
		l := ForTest(t)
		site := newCopySite(t, l, "knfsd", mkfsExt4, "cd /mnt/data; "+listedDirs, "/mnt/data")
		s := &oldServer{t: t, l: l, clients: startGuests(t, l, 1)()}
		site.copy()

		finish := s.pauseListings("/mnt/data")
		site.switcher()("switch")
		finish()
	})

	t.Run("in place", func(t *testing.T) {
		s := newOldServer(t, "xfs", "cd /srv/files; "+listedDirs, "/srv/files"+rootAccess+")")

		finish := s.pauseListings("/srv/files")
		s.sh(switchCommand)
		finish()
	})
}

// scanner lists a directory again and again, and prints how each listing went. Like rsync, it asks
// the server something between two parts, so that a pause finds it in the middle of a listing.
const scanner = `my ($getdents, $fstatfs, $state) = @ARGV;
$| = 1;
while (1) {
	my $isLast = -e "/tmp/enough";
	sysopen(my $handle, "alone", 0) or die;
	my (%seen, $count, $size);
	my $buffer = "\0" x 4096;
	while (($size = syscall($getdents, fileno($handle), $buffer, 4096)) > 0) {
		$seen{$_} = ++$count for substr($buffer, 0, $size) =~ /\d{100}/g;
		syscall($fstatfs, fileno($handle), $buffer);
		select(undef, undef, undef, 0.05);
	}
	my $different = keys %seen;
	print $size < 0 ? "failed" : $count == 1500 && $different == 1500 ? "complete" : "WRONG";
	print ": $state, $count names, $different different\n";
	last if $isLast;
}
mkdir("$state.done");
`

// TestListingAcrossUndo keeps scans running during an undo. The client has the directory in its
// cache by then, so the scans send no READDIR by which the volume could notice them.
func TestListingAcrossUndo(t *testing.T) {
	needPrograms(t, "perl")
	for _, fs := range []string{"ext4", "xfs"} {
		t.Run(fs, func(t *testing.T) {
			s := newOldServer(t, fs, "cd /srv/files; "+listedDirs, "/srv/files"+rootAccess+")")
			s.each(0, "mount -t nfs -o vers=$v,nolock,rsize=16384,actimeo=1 "+clusterAddr+":/srv/files /mnt/$v")
			s.sh(switchCommand)

			calls := strconv.Itoa(syscall.SYS_GETDENTS64) + " " + strconv.Itoa(syscall.SYS_FSTATFS)
			sh(t, s.clients[0], "cat >/tmp/scanner <<'END'\n"+scanner+"END")
			s.each(0, "perl /tmp/scanner "+calls+" /tmp/scan$v >/tmp/scan$v.out 2>&1 &")
			s.each(0, "until [ -s /tmp/scan$v.out ]; do sleep .2; done")

			// The pause outlasts the client's cache of attributes.
			t.Log(s.sh("$H switch undo --start 'sleep 2; " + startKnfsd + "'"))
			out := s.each(0, "touch /tmp/enough; until [ -e /tmp/scan$v.done ]; do sleep .2; done; cat /tmp/scan$v.out")
			for line := range strings.Lines(out) {
				if !strings.HasPrefix(line, "complete") {
					t.Errorf("a listing ended with %q, want it to be complete", line)
				}
			}
		})
	}
}
