package auditlog

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
)

// destinations has the socket of each value of config.VolumeSpec.AuditTo, and the format of a
// message. Both use the facility "log audit" (13) and the severity "informational" of RFC 5424.
var destinations = map[string]struct{ socket, format string }{
	"journal": {"/run/systemd/journal/socket", "SYSLOG_IDENTIFIER=holdfast-audit\nSYSLOG_FACILITY=13\nPRIORITY=6\nMESSAGE=%s\n"},
	"syslog":  {"/dev/log", "<110>holdfast-audit: %s"},
}

// sendTimeout limits the wait for a logging service that does not take a message.
const sendTimeout = 2 * time.Second

// forwarder sends lines to the machine's logging service. Those that it cannot send are replaced
// by a gap once it can.
type forwarder struct {
	to   string
	conn net.Conn
	err  error
	// first and last are the first and the last record that could not be sent, if err is set.
	first, last api.AuditRecord
	// seen is the number of the last line. A Writer that cannot write its files repeats lines.
	seen uint64
}

func (f *forwarder) send(ctx context.Context, to, volume string, lines []byte) {
	if to != f.to {
		f.close()
		*f = forwarder{to: to}
	}
	if to == "" {
		return
	}
	var err error
	if f.err != nil {
		gap := gapOf(f.first.Seq, f.last.Seq, f.first.Time, f.last.Time)
		gap.Volume = volume
		line, _ := json.Marshal(&gap) // strings and numbers can always be encoded
		if err = f.write(ctx, line); err == nil {
			f.err = nil
		}
	}
	for line := range bytes.Lines(lines) {
		seq := numberOf(line)
		if seq <= f.seen {
			continue
		}
		if f.seen = seq; err == nil {
			err = f.write(ctx, line[:len(line)-1])
		}
		if err == nil {
			continue
		}
		f.last = api.AuditRecord{}
		if _ = json.Unmarshal(line, &f.last); f.err == nil { // the Writer has just encoded it
			f.first, f.err = f.last, fmt.Errorf("send the audit log to the %s: %w", to, err)
		}
	}
}

// write sends one line. It connects again once, because the service may have been restarted.
func (f *forwarder) write(ctx context.Context, line []byte) (err error) {
	d := destinations[f.to]
	for again := f.conn != nil; ; again = false {
		if f.conn == nil {
			if f.conn, err = platform.Dial(ctx, "unixgram", d.socket); err != nil {
				return err
			}
		}
		_ = f.conn.SetWriteDeadline(time.Now().Add(sendTimeout)) // the write fails too
		if _, err = f.conn.Write(fmt.Appendf(nil, d.format, line)); err == nil {
			return nil
		}
		if f.close(); !again {
			return err
		}
	}
}

func (f *forwarder) close() {
	if f.conn != nil {
		_ = f.conn.Close() // nothing is buffered
		f.conn = nil
	}
}
