package api

import (
	"fmt"
	"log/slog"

	"holdfast/internal/base/secret"
)

// Format prints r without its secrets.
func (r TokenResult) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(r)) }

// LogValue logs r without its secrets.
func (r TokenResult) LogValue() slog.Value { return slog.StringValue(secret.Sprint(r)) }

// Format prints r without its secrets.
func (r UserRequest) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(r)) }

// LogValue logs r without its secrets.
func (r UserRequest) LogValue() slog.Value { return slog.StringValue(secret.Sprint(r)) }

// Format prints r without its secrets.
func (r UserResult) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(r)) }

// LogValue logs r without its secrets.
func (r UserResult) LogValue() slog.Value { return slog.StringValue(secret.Sprint(r)) }

// Format prints r without its secrets.
func (r KeysRequest) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(r)) }

// LogValue logs r without its secrets.
func (r KeysRequest) LogValue() slog.Value { return slog.StringValue(secret.Sprint(r)) }

// Format prints r without its secrets.
func (r SecretRequest) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(r)) }

// LogValue logs r without its secrets.
func (r SecretRequest) LogValue() slog.Value { return slog.StringValue(secret.Sprint(r)) }

// Format prints r without its secrets.
func (r CertificateResult) Format(out fmt.State, verb rune) {
	secret.Print(out, verb, secret.Sprint(r))
}

// LogValue logs r without its secrets.
func (r CertificateResult) LogValue() slog.Value { return slog.StringValue(secret.Sprint(r)) }
