//go:build programs

package lab

import (
	"testing"
	"time"
)

// TestDovecotGuide follows the page, and kills leaders while mail is delivered, read and moved.
func TestDovecotGuide(t *testing.T) {
	t.Parallel()
	needPrograms(t, "dovecot", "doveadm")
	guide := startProgramGuide(t, "mail")

	// The guest has no syslog.
	guide.run("mail", "echo 'log_path = /tmp/dovecot.log' >/etc/dovecot/conf.d/99-log.conf")
	guide.follow("store-mail.md")
	guide.run("mail", "doveadm expunge -u alice mailbox INBOX all")

	guide.install("mail", "mail-load.py")
	guide.run("mail", `set +e
		for job in deliver sort; do
			(mail-load.py $job >/tmp/$job 2>&1; echo $? >/tmp/$job.code) &
		done`)
	awaitMail := func() {
		guide.awaitGrowth("mail", "/tmp/deliver")
		guide.awaitGrowth("mail", "/tmp/sort")
	}
	awaitMail()
	for range rounds(3) {
		guide.withoutLeader(awaitMail)
	}

	guide.run("mail", "touch /tmp/stop")
	guide.await("mail", "test -s /tmp/deliver.code")

	// Sorting is slower than delivery. On a busy machine, its backlog takes longer than one wait.
	began := time.Now()
	t.Logf("when the delivery ended:\n%s", guide.run("mail", "wc -l /tmp/deliver /tmp/sort"))
	for guide.run("mail", "cat /tmp/sort.code 2>/dev/null || true") == "" {
		sorted := guide.run("mail", "wc -l </tmp/sort")
		guide.await("mail", "tail /tmp/sort; test -s /tmp/sort.code -o $(wc -l </tmp/sort) -gt "+sorted)
	}
	t.Logf("the rest was sorted in %v", round(time.Since(began)))

	guide.run("mail", "tail /tmp/{deliver,sort,dovecot.log}; exit $(($(</tmp/deliver.code) | $(</tmp/sort.code)))")
	count := guide.run("mail", "tail -1 /tmp/deliver")
	t.Logf("messages delivered: %s", count)
	uids := guide.run("mail", "mail-load.py verify "+count)

	// A new mount shows what the volume has, rather than what the client has cached.
	guide.run("mail", "kill $(</run/dovecot/master.pid)")
	guide.await("mail", "test ! -e /run/dovecot/master.pid; umount /srv/mail")
	guide.run("mail", "mount /srv/mail; systemctl restart dovecot")
	guide.await("mail", "doveadm user alice")
	guide.expect("mail", "mail-load.py verify "+count, uids)
	guide.expect("mail", "runuser -u vmail find /srv/mail | grep -cE '/(cur|new|tmp)/'", count)
	guide.expect("mail", "doveadm force-resync -u alice '*'", "")
	guide.expect("mail", "mail-load.py verify "+count, uids)

	// Dovecot repairs a damaged index by itself, so only its log would tell.
	guide.expect("mail", "grep -c 'saved mail to INBOX' /tmp/dovecot.log", count)
	guide.expect("mail", `sed -En '/Error|Fatal|Panic|corrupt|broken|duplicate|fsck/Ip' /tmp/dovecot.log`, "")
}
