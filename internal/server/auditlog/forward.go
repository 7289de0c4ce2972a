package auditlog

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"holdfast/internal/base/platform"
)

// destinations has the socket of each value of config.VolumeSpec.AuditTo, and the format of a
// message. Both use the facility "log audit" (13) and the severity "informational" of RFC 5424.
var destinations = map[string]struct{ socket, format string }{
	"journal": {
		socket: "/run/systemd/journal/socket",
		format: "SYSLOG_IDENTIFIER=holdfast-audit\nSYSLOG_FACILITY=13\nPRIORITY=6\nMESSAGE=%s\n",
	},
	"syslog": {socket: "/dev/log", format: "<110>holdfast-audit: %s"},
}

const (
	// sendTimeout limits the wait for a logging service that does not take a message.
	sendTimeout = 2 * time.Second
	// catchUpTime limits how long old records may keep new ones from being written to the files.
	catchUpTime = time.Second
)

// forwarder sends lines to the machine's logging service, in order. If the service fails, the
// forwarder later continues from the files, so an overloaded service loses nothing.
type forwarder struct {
	service, volume string
	conn            net.Conn
	err             error // why records are waiting
	// firstUnsentSeq is the first record that is waiting, or 0.
	firstUnsentSeq uint64
	// firstUnsentLine is the line of that record, if it is known. Trying it spares reading the
	// files for as long as the service is down.
	firstUnsentLine []byte
	// lastSentSeq is the number of the last line. A Writer that cannot write its files repeats
	// lines.
	lastSentSeq uint64
}

// hasBacklog reports whether records are waiting to be sent from the files.
func (f *forwarder) hasBacklog() bool { return f.firstUnsentSeq != 0 }

// configure sets the logging service, which is a key of destinations, and the volume's name for the
// lines of gaps. An empty service turns forwarding off, and forgets the unsent records.
func (f *forwarder) configure(to, volume string) {
	if to != f.service {
		f.close()
	}
	if to == "" {
		*f = forwarder{}
	}

	f.service = to
	f.volume = volume
}

// send sends new lines, unless older ones are waiting.
func (f *forwarder) send(ctx context.Context, lines [][]byte) {
	for _, line := range lines {
		disabled := f.service == ""
		if disabled || f.hasBacklog() {
			return
		}

		// A Writer that cannot write its files passes the same lines again.
		if keySeq.number(line) > f.lastSentSeq {
			f.sendLine(ctx, line)
		}
	}
}

// sendLine sends a line to the logging service, and reports whether that has succeeded. After a
// failure, the backlog starts at this line, and catchUp sends it again.
func (f *forwarder) sendLine(ctx context.Context, line []byte) bool {
	seq := keySeq.number(line)
	err := f.write(ctx, line)
	if errors.Is(err, syscall.EMSGSIZE) {
		// The service will never take this line, which must not hold up the others.
		err = f.write(ctx, f.gap(seq, seq, timeOf(line)))
	}
	if err != nil {
		// The line of a gap has the last of its numbers, but all of them are waiting.
		f.firstUnsentSeq = cmp.Or(firstMissing(line), seq)
		f.firstUnsentLine = bytes.Clone(line)
		f.err = fmt.Errorf("send the audit log to the %s: %w", f.service, err)
		return false
	}

	f.lastSentSeq = seq
	f.firstUnsentLine = nil
	if f.hasBacklog() {
		f.firstUnsentSeq = seq + 1
	}
	return true
}

// catchUp sends some of the waiting records from the files in dir, and a gap for those that are no
// longer there.
func (f *forwarder) catchUp(ctx context.Context, dir string) {
	if !f.hasBacklog() {
		return
	}

	// Trying the line that has failed spares reading the files while the service is still down.
	if f.firstUnsentLine != nil {
		if sent := f.sendLine(ctx, f.firstUnsentLine); !sent {
			return
		}
	}

	finished, err := f.resend(ctx, dir)
	if err != nil {
		f.err = fmt.Errorf("read the audit log for the %s: %w", f.service, err)
		return
	}
	if finished {
		f.firstUnsentSeq = 0
		f.err = nil
	}
}

// resend sends the lines from f.firstUnsentSeq on, until the service fails or catchUpTime has
// passed. It reports whether neither has happened. Its error is that of reading the files.
func (f *forwarder) resend(ctx context.Context, dir string) (finished bool, err error) {
	files, err := list(dir)
	if err != nil {
		return false, err
	}

	var began time.Time
	stopped := false
	err = scanAfter(ctx, files, f.firstUnsentSeq-1, func(seq uint64, line []byte) bool {
		if began.IsZero() {
			began = time.Now() // finding the first line does not count
		}

		sent := f.resendLine(ctx, seq, line)
		stopped = !sent || time.Since(began) >= catchUpTime
		return !stopped
	})
	return !stopped, err
}

// resendLine is like sendLine for a line of the backlog, whose number is seq. If earlier unsent
// records are no longer in the files, it first sends a gap for them.
func (f *forwarder) resendLine(ctx context.Context, seq uint64, line []byte) bool {
	if first := cmp.Or(firstMissing(line), seq); first > f.firstUnsentSeq {
		gap := f.gap(f.firstUnsentSeq, first-1, timeOf(line))
		if sent := f.sendLine(ctx, gap); !sent {
			return false
		}
	}
	return f.sendLine(ctx, line)
}

// gap returns the line that tells the service which records it will not get.
func (f *forwarder) gap(first, last uint64, until time.Time) []byte {
	gap := gapOf(first, last, time.Time{}, until)
	gap.Volume = f.volume
	return encode(gap)
}

// write sends one line. It connects again once, because the service may have been restarted.
func (f *forwarder) write(ctx context.Context, line []byte) error {
	wasConnected := f.conn != nil
	err := f.writeOnce(ctx, line)
	if err != nil && wasConnected {
		return f.writeOnce(ctx, line)
	}
	return err
}

// writeOnce sends one line, after connecting if necessary. It closes a connection that fails.
func (f *forwarder) writeOnce(ctx context.Context, line []byte) (err error) {
	destination := destinations[f.service]
	if f.conn == nil {
		f.conn, err = platform.Dial(ctx, "unixgram", destination.socket)
		if err != nil {
			return err
		}
	}

	_ = f.conn.SetWriteDeadline(time.Now().Add(sendTimeout)) // if this fails, so does the write
	withoutNewline := line[:len(line)-1]
	message := fmt.Appendf(nil, destination.format, withoutNewline)
	if _, err := f.conn.Write(message); err != nil {
		f.close()
		return err
	}
	return nil
}

func (f *forwarder) close() {
	if f.conn != nil {
		_ = f.conn.Close() // nothing is buffered
		f.conn = nil
	}
}
