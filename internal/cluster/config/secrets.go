package config

import (
	"fmt"
	"log/slog"

	"holdfast/internal/base/secret"
)

// RedactedDiff is like Diff, but the changes quote no secrets.
func RedactedDiff(old, next *Spec) []Change {
	visible := map[string]Change{}
	for _, change := range Diff(secret.Redact(old), secret.Redact(next)) {
		visible[change.Key] = change
	}

	// Only the real values show all changes. Each of those then takes its redacted form.
	changes := Diff(old, next)
	for i, change := range changes {
		redacted, ok := visible[change.Key]
		if !ok { // only a secret has changed
			redacted = Change{Op: change.Op, Key: change.Key, New: secret.Hidden, Danger: change.Danger}
		}
		changes[i] = redacted
	}
	return changes
}

// Format prints f without its secrets.
func (f Fence) Format(out fmt.State, verb rune) { secret.Print(out, verb, f.String()) }

// LogValue logs f without its secrets.
func (f Fence) LogValue() slog.Value { return slog.StringValue(f.String()) }

// Format prints r without its secrets.
func (r GroupResource) Format(out fmt.State, verb rune) { secret.Print(out, verb, r.String()) }

// LogValue logs r without its secrets.
func (r GroupResource) LogValue() slog.Value { return slog.StringValue(r.String()) }

// Format prints m without its secrets.
func (m Monitor) Format(out fmt.State, verb rune) { secret.Print(out, verb, m.String()) }

// LogValue logs m without its secrets.
func (m Monitor) LogValue() slog.Value { return slog.StringValue(m.String()) }

// Format prints e without its secrets.
func (e ExecResource) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(e)) }

// LogValue logs e without its secrets.
func (e ExecResource) LogValue() slog.Value { return slog.StringValue(secret.Sprint(e)) }

// Format prints m without its secrets.
func (m MountResource) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(m)) }

// LogValue logs m without its secrets.
func (m MountResource) LogValue() slog.Value { return slog.StringValue(secret.Sprint(m)) }

// Format prints a without its secrets.
func (a Address) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(a)) }

// LogValue logs a without its secrets.
func (a Address) LogValue() slog.Value { return slog.StringValue(secret.Sprint(a)) }
