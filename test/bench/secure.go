package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"holdfast/test/lab"
)

// demand makes Holdfast's export refuse a mount without an option, and adds it to the mount's.
func (t *turn) demand(ctx context.Context, option string) error {
	t.mountOptions = "," + option
	_, err := t.holdfast(ctx, t.machines[0], "holdfast export set main /data --client 10.94.0.0/24:rw,no_root_squash,"+option)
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
		return export, errors.Join(os.WriteFile(file, []byte(authority), 0o644), t.client.StartTLS(ctx, file, true), t.demand(ctx, "xprtsec=tls"))
	}
}

// withKerberos makes the client mount with sec=krb5p a server that start gives the keytab file.
func withKerberos(start func(ctx context.Context, t *turn, kdc *lab.KDC, keytab string) (export string, err error)) starter {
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
		export, err := start(ctx, t, kdc, keytab)
		if err != nil {
			return "", err
		}
		addr, path, _ := strings.Cut(export, ":")
		return lab.ServerName + ":" + path, errors.Join(t.client.NameServer(ctx, addr), kdc.Enroll(ctx, t.client))
	}
}

func holdfastWithKeytab(ctx context.Context, t *turn, _ *lab.KDC, keytab string) (string, error) {
	export, err := startHoldfast("disk")(ctx, t)
	if err == nil {
		_, err = t.holdfast(ctx, t.machines[0], "holdfast volume keys set main --keytab "+keytab+"; holdfast volume set main --principals 'host/*@"+lab.Realm+"=0:0'")
	}
	if err != nil {
		return "", err
	}
	return export, t.demand(ctx, "sec=krb5p")
}

func knfsdWithKeytab(ctx context.Context, t *turn, kdc *lab.KDC, keytab string) (string, error) {
	m := t.machines[0]
	if err := errors.Join(m.NameServer(ctx, m.Addr), kdc.Enroll(ctx, m)); err != nil {
		return "", err
	}
	t.mountOptions = ",sec=krb5p"
	_, err := m.Shell(ctx, format(m.Device)+knfsd("sync,sec=krb5p,all_squash,anonuid=0,anongid=0")+fmt.Sprintf(`
printf '[general]\npipefs-directory=/run/pipes\n' >/etc/nfs.conf
rpc.idmapd; KRB5_KTNAME=%s KRB5RCACHETYPE=none rpc.svcgssd -n`, keytab))
	return m.Addr + ":/", err
}
