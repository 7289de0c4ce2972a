package config

import (
	"fmt"
	"reflect"
	"strings"
)

// SecretKind says what a stored secret is for. A setting accepts only the kind in its tag "stored".
// Otherwise a channel could mail out a backup key as its password.
type SecretKind string

// The kinds of stored secrets.
const (
	WebhookURL        SecretKind = "webhook-url"
	MailPassword      SecretKind = "mail-password"
	S3Credentials     SecretKind = "s3-credentials"
	BackupKey         SecretKind = "backup-key"
	MirrorCertificate SecretKind = "mirror-certificate"
)

// SecretKinds lists the values of SecretKind.
var SecretKinds = []string{
	string(WebhookURL), string(MailPassword), string(S3Credentials), string(BackupKey), string(MirrorCertificate),
}

// StoredName returns the NAME of a setting that has secret:NAME in place of a file.
func StoredName(file string) (name string, ok bool) { return strings.CutPrefix(file, "secret:") }

// SecretUse is a setting's reference to a stored secret.
type SecretUse struct {
	Name string
	Kind SecretKind
	// By describes the channel, backup job or mirror that has the setting.
	By string
}

// SecretUses lists the references to stored secrets.
func (s *Spec) SecretUses() (uses []SecretUse) {
	for _, channel := range s.Notify {
		uses = append(uses, secretUses(reflect.ValueOf(channel), "channel "+channel.Name)...)
	}

	for i := range s.Volumes {
		volume := &s.Volumes[i]
		for _, job := range volume.Backups {
			uses = append(uses, job.SecretUses(volume.Name)...)
		}
		for _, mirror := range volume.Mirrors {
			by := fmt.Sprintf("the mirror of %s in volume %s", mirror.Export, volume.Name)
			uses = append(uses, secretUses(reflect.ValueOf(mirror), by)...)
		}
	}
	return uses
}

// SecretUses lists the references to stored secrets in a job of the given volume.
func (b *Backup) SecretUses(volume string) []SecretUse {
	return secretUses(reflect.ValueOf(*b), fmt.Sprintf("backup job %s of volume %s", b.Name, volume))
}

// secretUses lists the references in a struct and in its sections.
func secretUses(settings reflect.Value, by string) (uses []SecretUse) {
	for declared, value := range settings.Fields() {
		if value.Kind() == reflect.Struct {
			uses = append(uses, secretUses(value, by)...)
		}

		kind := SecretKind(declared.Tag.Get("stored"))
		if kind == "" {
			continue
		}
		if name, ok := StoredName(value.String()); ok {
			uses = append(uses, SecretUse{Name: name, Kind: kind, By: by})
		}
	}
	return uses
}

// storeHint ends the advice to keep a secret in a file.
const storeHint = ", or use `holdfast config secret set`"

// SecretSource returns the value of a secret that has the given name and is of the given kind.
type SecretSource func(name string, kind SecretKind) ([]byte, error)
