package bench

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"holdfast/test/lab"
)

// demand makes Holdfast's export refuse a mount without an option, and adds it to the mount's.
func (t *turn) demand(ctx context.Context, option string) error {
	t.mountOptions = "," + option
	_, err := t.holdfast(ctx, t.machines[0],
		"holdfast export set main /data --client 10.94.0.0/24:rw,no_root_squash,"+option)
	return err
}

// withTLS makes the client mount a Holdfast server with TLS.
func withTLS(start starter) starter {
	return func(ctx context.Context, t *turn) (string, error) {
		if reason := lab.TLSMissing(); reason != "" {
			return "", errors.New(reason)
		}

		export, err := start(ctx, t)
		if err != nil {
			return "", err
		}
		authority, err := t.holdfast(ctx, t.machines[0], "holdfast volume keys show main --authority")
		if err != nil {
			return "", err
		}

		file := filepath.Join(t.lab.Dir, "authority.pem")
		writeErr := os.WriteFile(file, []byte(authority), 0o644)
		clientErr := t.client.StartTLS(ctx, file, true /* anonymous */)
		exportErr := t.demand(ctx, "xprtsec=tls")
		return export, errors.Join(writeErr, clientErr, exportErr)
	}
}

// withKerberos makes the client mount a Holdfast server with sec=krb5p.
func withKerberos(start starter) starter {
	return func(ctx context.Context, t *turn) (string, error) {
		if reason := lab.KDCMissing(); reason != "" {
			return "", errors.New(reason)
		}

		kdc, err := t.lab.StartKDC(ctx)
		if err != nil {
			return "", err
		}
		keytab, err := kdc.Keytab(ctx, "nfs/"+lab.ServerName)
		if err != nil {
			return "", err
		}

		export, err := start(ctx, t)
		if err != nil {
			return "", err
		}
		configure := "holdfast volume keys set main --keytab " + keytab +
			"; holdfast volume set main --principals 'host/*@" + lab.Realm + "=0:0'"
		_, volumeErr := t.holdfast(ctx, t.machines[0], configure)
		exportErr := t.demand(ctx, "sec=krb5p")

		addr, path, _ := strings.Cut(export, ":")
		nameErr := t.client.NameServer(ctx, addr)
		enrollErr := kdc.Enroll(ctx, t.client)
		return lab.ServerName + ":" + path, errors.Join(volumeErr, exportErr, nameErr, enrollErr)
	}
}
