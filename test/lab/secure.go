package lab

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

const (
	// Realm is the Kerberos realm of a lab.
	Realm = "LAB.TEST"
	// ServerName is the name by which a lab's clients mount.
	ServerName = "files.lab.test"
)

// SecurityModules are the kernel modules of a machine that uses Kerberos or TLS.
var SecurityModules = []string{"rpcsec_gss_krb5", "cts", "cbc", "ecb", "hmac", "authenc", "tls", "gcm", "ctr", "ccm"}

// NameServer gives a guest a writable /etc, in which ServerName stands for an address.
func (m *Machine) NameServer(ctx context.Context, addr string) error {
	const script = `if [ ! -d /run/etc ]; then
	mkdir /run/etc; cd /etc; ` +
		`cp -a passwd group nsswitch.conf ld.so.cache alternatives netconfig services protocols rpc idmapd.conf /run/etc
	mount --bind /run/etc /etc
	modprobe -q -d /run/kernel -a krb5enc sha512 || true # only newer kernels have these
fi
printf '127.0.0.1 localhost\n%s %s\n%s %s.lab.test %[4]s\n' >/etc/hosts`

	_, err := m.Shell(ctx, fmt.Sprintf(script, addr, ServerName, m.Addr, m.Name))
	return err
}

// KDC is the key distribution center of MIT Kerberos for Realm.
type KDC struct {
	machine *Machine
	dir     string
}

// KDCMissing returns the reason why a KDC cannot run here, or "" if it can.
func KDCMissing() string {
	for _, program := range []string{"krb5kdc", "kadmin.local", "kinit", "rpc.gssd"} {
		if _, err := exec.LookPath(program); err != nil {
			return program + " is not installed; apt-get install krb5-kdc krb5-admin-server krb5-user nfs-common"
		}
	}
	return ""
}

const krb5Config = `[libdefaults]
default_realm = LAB.TEST
permitted_enctypes = aes256-cts
rdns = false
dns_lookup_kdc = false
dns_canonicalize_hostname = false
[realms]
LAB.TEST = {
	kdc = %s
	database_name = /run/principal
	key_stash_file = /run/stash
}
[domain_realm]
.lab.test = LAB.TEST
`

// StartKDC creates the realm on a machine of its own.
func (l *Lab) StartKDC(ctx context.Context) (*KDC, error) {
	machines, err := l.AddMachines(ctx, 1)
	if err != nil {
		return nil, err
	}

	kdc := &KDC{machine: machines[0], dir: l.Dir}
	if err := os.WriteFile(kdc.config(), fmt.Appendf(nil, krb5Config, kdc.machine.Addr), 0o644); err != nil {
		return nil, err
	}
	return kdc, kdc.shell(ctx, "kdb5_util create -s -P only-for-tests; krb5kdc >/run/log 2>&1")
}

func (k *KDC) config() string { return filepath.Join(k.dir, "krb5.conf") }

func (k *KDC) shell(ctx context.Context, script string) error {
	_, err := k.machine.Shell(ctx, fmt.Sprintf("export KRB5_CONFIG=%s KRB5_KDC_PROFILE=%[1]s\n%s", k.config(), script))
	return err
}

// Keytab gives a principal new keys, after creating it if necessary, and returns a file that has
// only those.
func (k *KDC) Keytab(ctx context.Context, principal string) (string, error) {
	dir, err := os.MkdirTemp(k.dir, "keytab")
	if err != nil {
		return "", err
	}

	file := filepath.Join(dir, "keytab")
	script := fmt.Sprintf("kadmin.local -q 'addprinc -randkey %s'; kadmin.local ktadd -k %s %[1]s", principal, file)
	return file, k.shell(ctx, script)
}

// Enroll gives a guest the principal host/NAME.lab.test, and starts its rpc.gssd and rpc.idmapd.
// The guest needs SecurityModules and NameServer.
func (k *KDC) Enroll(ctx context.Context, machine *Machine) error {
	keytab, err := k.Keytab(ctx, "host/"+machine.Name+".lab.test")
	if err != nil {
		return err
	}

	// The script's last line waits until rpc.gssd has opened the pipe by which the kernel detects
	// it.
	const script = `cp %s /etc/krb5.conf; cp %s /etc/krb5.keytab; chmod 1777 /tmp
mkdir -p /run/pipes; mountpoint -q /run/pipes || mount -t rpc_pipefs none /run/pipes
sed -i '/^Domain/d; /^.General/a Domain = lab.test' /etc/idmapd.conf; ` +
		`rpc.idmapd -fC -p /run/pipes >/run/idmapd.log 2>&1 &
rpc.gssd -fvvr -p /run/pipes -d /tmp >/run/gssd.log 2>&1 &
timeout 30 sh -c "until ls -l /proc/$!/fd | grep -q gssd/clntXX; do sleep .1; done"`

	_, err = machine.Shell(ctx, fmt.Sprintf(script, k.config(), keytab))
	return err
}

// TLSMissing returns the reason why guests cannot use TLS, or "" if they can.
func TLSMissing() string {
	if kernelRoot() == "" || os.Getenv("LAB_TLSHD") == "" {
		return "TLS needs Linux 6.5 and tlshd, which `./dev test-long kernels` and `./dev bench` fetch"
	}
	return ""
}

// StartTLS starts a guest's tlshd, or restarts it. The PEM file has the authority to trust and,
// unless anonymous is set, the guest's certificate and key. The guest needs SecurityModules.
func (m *Machine) StartTLS(ctx context.Context, file string, anonymous bool) error {
	settings := "x509.truststore=/run/tls.pem\n"
	if !anonymous {
		settings += "x509.certificate=/run/tls.pem\nx509.private_key=/run/tls.pem\n"
	}

	// The script's last line waits until tlshd has joined a group of generic netlink (protocol 16),
	// on which the kernel requests handshakes.
	const script = `root=%s; install -m 600 %s /run/tls.pem
modprobe -q -d /run/kernel ghash || true # newer kernels do without it
printf '[authenticate.client]\n%s[authenticate.server]\n%[3]s' >/run/tlshd.conf
[ ! -e /run/tlshd.pid ] || ` +
		`{ kill $(cat /run/tlshd.pid); while [ -s /proc/$(cat /run/tlshd.pid)/exe ]; do sleep .1; done; }
$root/usr/lib64/ld-linux-*.so.* --library-path $root/usr/lib/*-linux-gnu ` +
		`$root/usr/sbin/tlshd -s -c /run/tlshd.conf >>/run/tlshd.log 2>&1 &
echo $! >/run/tlshd.pid
timeout 30 sh -c 'until grep -Eq "^[0-9a-f]+ +16 +[0-9]+ +0*[1-9a-f]" /proc/net/netlink; do sleep .1; done'`

	_, err := m.Shell(ctx, fmt.Sprintf(script, os.Getenv("LAB_TLSHD"), file, settings))
	return err
}
