package join

import (
	"fmt"
	"log/slog"

	"holdfast/internal/base/secret"
)

// Format prints r without its secrets.
func (r Request) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(r)) }

// LogValue logs r without its secrets.
func (r Request) LogValue() slog.Value { return slog.StringValue(secret.Sprint(r)) }

// Format prints r without its secrets.
func (r Response) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(r)) }

// LogValue logs r without its secrets.
func (r Response) LogValue() slog.Value { return slog.StringValue(secret.Sprint(r)) }
