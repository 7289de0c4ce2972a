package web

import (
	"fmt"
	"log/slog"

	"holdfast/internal/base/secret"
)

// Format prints r without its secrets.
func (r loginRequest) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(r)) }

// LogValue logs r without its secrets.
func (r loginRequest) LogValue() slog.Value { return slog.StringValue(secret.Sprint(r)) }

// Format prints r without its secrets.
func (r sessionResponse) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(r)) }

// LogValue logs r without its secrets.
func (r sessionResponse) LogValue() slog.Value { return slog.StringValue(secret.Sprint(r)) }
