package config

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Backup is a job that saves snapshots of a volume's exports in a repository.
type Backup struct {
	Name       string     `yaml:"name" json:"name"`
	Repository Repository `yaml:"repository" json:"repository"`
	// Exports lists the exports to back up. The default is all exports except mirrors.
	Exports []string `yaml:"exports" json:"exports,omitempty"`
	// Every is the interval between backups. The default is 24h.
	Every Duration `yaml:"every" json:"every,omitzero"`
	// At is the time of day from which the intervals count, as HH:MM in UTC. The default is 00:00.
	At string `yaml:"at" json:"at,omitempty"`
	// MaxAge is the age of the newest backup that raises an alert. The default is twice Every.
	MaxAge Duration `yaml:"max_age" json:"max_age,omitzero"`
	// Keep selects the backups to keep. The default is the last 3, 7 daily and 4 weekly ones.
	Keep Retention `yaml:"keep" json:"keep,omitzero"`
}

// Repository is a place for backups. Readers and the witness see the configuration, so it only
// names the files that hold secrets. They are in /etc/holdfast/secrets on each data node.
type Repository struct {
	// Location is s3://BUCKET/PREFIX, or a directory that all data nodes share.
	Location string `yaml:"location" json:"location"`
	// Endpoint is the URL of the S3 server. The default is Amazon's.
	Endpoint string `yaml:"endpoint" json:"endpoint,omitempty"`
	// Region is the bucket's region. The default is to ask the server.
	Region string `yaml:"region" json:"region,omitempty"`
	// CredentialsFile holds the S3 access key. The default is the machine's IAM role.
	CredentialsFile string `yaml:"credentials_file" json:"credentials_file,omitempty"`
	// KeyFile holds the key with which the backups are encrypted. Without it, they are not.
	KeyFile string `yaml:"key_file" json:"key_file,omitempty"`
}

// Retention keeps the Last newest backups, and the newest one of each of so many days, weeks and
// months that have a backup.
type Retention struct {
	Last    uint16 `yaml:"last" json:"last,omitempty"`
	Daily   uint16 `yaml:"daily" json:"daily,omitempty"`
	Weekly  uint16 `yaml:"weekly" json:"weekly,omitempty"`
	Monthly uint16 `yaml:"monthly" json:"monthly,omitempty"`
}

// Mirror pairs an export with one in another cluster. Both clusters have such an entry. The side
// that is writable sends its changes, and `holdfast mirror promote` and `demote` choose that side.
type Mirror struct {
	Export string `yaml:"export" json:"export"`
	// Accept is the name of the certificate with which the other cluster may send changes here.
	Accept string `yaml:"accept" json:"accept,omitempty"`
	// To lists the data nodes of the other cluster, as HOST or HOST:PORT.
	To []string `yaml:"to" json:"to,omitempty"`
	// CertificateFile, in /etc/holdfast/secrets, was issued by the other cluster.
	CertificateFile string `yaml:"certificate_file" json:"certificate_file,omitempty"`
	// ToVolume and ToExport name the export in the other cluster. The defaults are the names here.
	ToVolume string `yaml:"to_volume" json:"to_volume,omitempty"`
	ToExport string `yaml:"to_export" json:"to_export,omitempty"`
	// Every is the interval between transfers. The default is 5m.
	Every Duration `yaml:"every" json:"every,omitzero"`
	// MaxLag is the lag that raises an alert. The default is three times Every, and at least 5m.
	MaxLag Duration `yaml:"max_lag" json:"max_lag,omitzero"`
}

const (
	maxBackups, maxMirrors = 8, 256 // of a volume
	minBackupInterval      = Duration(time.Minute)
	minMirrorInterval      = Duration(time.Second)
	timeOfDay              = "15:04"
)

// Interval returns Every, or its default.
func (b *Backup) Interval() time.Duration { return cmp.Or(time.Duration(b.Every), 24*time.Hour) }

// Offset returns At as the time since midnight.
func (b *Backup) Offset() time.Duration {
	t, _ := time.Parse(timeOfDay, b.At) // the zero time is the default
	return time.Duration(t.Hour())*time.Hour + time.Duration(t.Minute())*time.Minute
}

// AgeLimit returns MaxAge, or its default.
func (b *Backup) AgeLimit() time.Duration { return cmp.Or(time.Duration(b.MaxAge), 2*b.Interval()) }

// Retention returns Keep, or its default.
func (b *Backup) Retention() Retention {
	return cmp.Or(b.Keep, Retention{Last: 3, Daily: 7, Weekly: 4})
}

// Interval returns Every, or its default.
func (m *Mirror) Interval() time.Duration { return cmp.Or(time.Duration(m.Every), 5*time.Minute) }

// LagLimit returns MaxLag, or its default.
func (m *Mirror) LagLimit() time.Duration {
	return cmp.Or(time.Duration(m.MaxLag), max(3*m.Interval(), 5*time.Minute))
}

// IsS3 reports whether the repository is in S3.
func (r *Repository) IsS3() bool { return strings.HasPrefix(r.Location, "s3://") }

// Backup returns the backup job with the given name, or nil.
func (v *VolumeSpec) Backup(name string) *Backup {
	if i := slices.IndexFunc(v.Backups, func(b Backup) bool { return b.Name == name }); i >= 0 {
		return &v.Backups[i]
	}
	return nil
}

// Mirror returns the mirror of an export, or nil.
func (v *VolumeSpec) Mirror(export string) *Mirror {
	if i := slices.IndexFunc(v.Mirrors, func(m Mirror) bool { return m.Export == export }); i >= 0 {
		return &v.Mirrors[i]
	}
	return nil
}

// cloneOffsite makes the backups and mirrors of a copied volume its own.
func (v *VolumeSpec) cloneOffsite() {
	v.Backups, v.Mirrors = slices.Clone(v.Backups), slices.Clone(v.Mirrors)
	for i := range v.Backups {
		v.Backups[i].Exports = slices.Clone(v.Backups[i].Exports)
	}
	for i := range v.Mirrors {
		v.Mirrors[i].To = slices.Clone(v.Mirrors[i].To)
	}
}

// SecretsDir returns the directory for the secrets of backups and mirrors, which is next to the
// node's configuration file.
func (l *Local) SecretsDir() string { return filepath.Join(filepath.Dir(l.NotifyDir()), "secrets") }

// Validate validates a repository that is not part of a specification.
func (r *Repository) Validate() error {
	d := &decoder{positions: map[string]position{}, bad: map[string]bool{}}
	d.repository(r, "repository")
	return d.result()
}

func (d *decoder) offsite(v *VolumeSpec, key string, locations map[string]string) {
	if len(v.Backups) > maxBackups {
		d.failAt(key+".backups", "at most %d backup jobs are allowed", maxBackups)
	}
	if len(v.Mirrors) > maxMirrors {
		d.failAt(key+".mirrors", "at most %d mirrors are allowed", maxMirrors)
	}
	exported := func(key, path string, seen map[string]string) {
		if unique(d, seen, key, path, "the export"); !slices.ContainsFunc(v.Exports, func(e Export) bool { return e.Path == path }) {
			d.failAt(key, "the volume does not export %q; export it, or remove it from this backup job or mirror first", path)
		}
	}
	names, mirrored := map[string]string{}, map[string]string{}
	for i := range v.Backups {
		b, key := &v.Backups[i], fmt.Sprintf("%s.backups[%d]", key, i)
		if d.required(key + ".name") {
			d.name(key+".name", b.Name)
			unique(d, names, key+".name", b.Name, "the name")
		}
		if at := key + ".repository"; d.required(at) && d.usable(at) && d.required(at+".location") {
			d.repository(&b.Repository, at)
			unique(d, locations, at+".location", strings.TrimSpace(strings.TrimSuffix(b.Repository.Location, "/")+" "+b.Repository.Endpoint), "the location")
		}
		listed := map[string]string{}
		for j, path := range b.Exports {
			exported(fmt.Sprintf("%s.exports[%d]", key, j), path, listed)
		}
		if _, err := time.Parse(timeOfDay, b.At); err != nil && b.At != "" {
			d.failAt(key+".at", "%q is not a time of day, such as 02:30", b.At)
		}
		d.interval(key, Duration(b.Interval()), minBackupInterval, ".max_age", Duration(b.AgeLimit()))
	}
	for i := range v.Mirrors {
		m, key := &v.Mirrors[i], fmt.Sprintf("%s.mirrors[%d]", key, i)
		if d.required(key + ".export") {
			exported(key+".export", m.Export, mirrored)
		}
		d.mirror(m, key)
	}
}

func (d *decoder) interval(key string, every, least Duration, limitKey string, limit Duration) {
	if every < least {
		d.failAt(key+".every", "%v is too short; the minimum is %v", every, least)
	} else if limit <= every {
		d.failAt(key+limitKey, "%v would always raise the alert; it must be longer than the interval, %v", limit, every)
	}
}

func (d *decoder) repository(r *Repository, key string) {
	switch name, _, _ := strings.Cut(strings.TrimPrefix(r.Location, "s3://"), "/"); {
	case !isWord(r.Location), r.IsS3() && !validHost(name), !r.IsS3() && (!path.IsAbs(r.Location) || path.Clean(r.Location) == "/"):
		d.failAt(key+".location", "write s3://BUCKET/PREFIX, or the absolute path of a directory, without spaces")
	case !r.IsS3() && r.Endpoint+r.Region+r.CredentialsFile != "":
		d.failAt(key, "endpoint, region and credentials_file apply only to a location in S3")
	}
	if u, err := url.Parse(r.Endpoint); r.Endpoint != "" && (err != nil || !isWord(r.Endpoint) || u.Host == "" ||
		u.Scheme != "https" && u.Scheme != "http" || strings.TrimSuffix(r.Endpoint, "/") != u.Scheme+"://"+u.Host) {
		d.failAt(key+".endpoint", "write only a scheme and a host, such as https://minio.example.com:9000")
	}
	if r.Region != "" && !isWord(r.Region) {
		d.failAt(key+".region", "invalid region %q", r.Region)
	}
	d.secretFile(key+".credentials_file", r.CredentialsFile)
	d.secretFile(key+".key_file", r.KeyFile)
}

// secretFile confines a file to Local.SecretsDir. The message omits the value, which may be a
// misplaced secret.
func (d *decoder) secretFile(key, name string) {
	if name != "" && (!isWord(name) || strings.Contains(name, "/") || name[0] == '.') {
		d.failAt(key, "write the name of a file in %s, without the directory", path.Join(path.Dir(DefaultLocalPath), "secrets"))
	}
}

func (d *decoder) mirror(m *Mirror, key string) {
	switch {
	case m.Accept == "" && len(m.To) == 0:
		d.failAt(key, "a mirror needs `to` to send changes, `accept` to receive them, or both")
	case (len(m.To) == 0) != (m.CertificateFile == ""):
		d.failAt(key, "`to` and `certificate_file` are needed together")
	}
	for i, peer := range m.To {
		if host, port, err := net.SplitHostPort(WithPort(peer)); err != nil || !isWord(peer) || !validHost(host) || !validPort(port) {
			d.failAt(fmt.Sprintf("%s.to[%d]", key, i), "%q is not a host with an optional port", peer)
		}
	}
	d.secretFile(key+".certificate_file", m.CertificateFile)
	if m.Accept != "" && !isWord(m.Accept) {
		d.failAt(key+".accept", "%q is not the name of a certificate", m.Accept)
	}
	if m.ToVolume != "" {
		d.name(key+".to_volume", m.ToVolume)
	}
	if m.ToExport != "" && (!path.IsAbs(m.ToExport) || path.Clean(m.ToExport) != m.ToExport) {
		d.failAt(key+".to_export", "%q is not the path of an export", m.ToExport)
	}
	d.interval(key, Duration(m.Interval()), minMirrorInterval, ".max_lag", Duration(m.LagLimit()))
}

func (*Repository) hint(key string) string {
	switch key {
	case "key", "password", "access_key", "secret_key", "credentials":
		return "all users who can read the configuration would see it; put it in a file on each data node, and name that file in key_file or credentials_file"
	}
	return ""
}

// setting is a key with its value in YAML, which is empty if it is not set.
type setting struct{ key, value string }

func quoted(key, value string) setting {
	if value == "" {
		return setting{key, ""}
	}
	return setting{key, Quote(value)}
}

func listed(key string, values []string) setting {
	if len(values) == 0 {
		return setting{key, ""}
	}
	return setting{key, flow(values)}
}

func nested(key string, all ...setting) setting {
	var parts []string
	for _, s := range all {
		if s.value != "" {
			parts = append(parts, s.key+": "+s.value)
		}
	}
	if parts == nil {
		return setting{key, ""}
	}
	return setting{key, "{" + join(parts) + "}"}
}

func (b *Backup) settings() []setting {
	r, k := &b.Repository, b.Keep
	return []setting{
		nested("repository", quoted("location", r.Location), quoted("endpoint", r.Endpoint), quoted("region", r.Region), quoted("credentials_file", r.CredentialsFile), quoted("key_file", r.KeyFile)),
		listed("exports", b.Exports), {"every", durationText(b.Every)}, quoted("at", b.At), {"max_age", durationText(b.MaxAge)},
		nested("keep", setting{"last", portText(k.Last)}, setting{"daily", portText(k.Daily)}, setting{"weekly", portText(k.Weekly)}, setting{"monthly", portText(k.Monthly)}),
	}
}

func (m *Mirror) settings() []setting {
	return []setting{
		quoted("accept", m.Accept), listed("to", m.To), quoted("certificate_file", m.CertificateFile), quoted("to_volume", m.ToVolume), quoted("to_export", m.ToExport),
		{"every", durationText(m.Every)}, {"max_lag", durationText(m.MaxLag)},
	}
}

func (w *yamlWriter) offsite(v *VolumeSpec) {
	item := func(i int, list, key, name string, all []setting) {
		if i == 0 {
			w.line(2, "%s:", list)
		}
		w.line(3, "- %s: %s", key, Quote(name))
		for _, s := range all {
			writeNonDefault(w, "", s.value, 4, s.key, "%s")
		}
	}
	for i := range v.Backups {
		item(i, "backups", "name", v.Backups[i].Name, v.Backups[i].settings())
	}
	for i := range v.Mirrors {
		item(i, "mirrors", "export", v.Mirrors[i].Export, v.Mirrors[i].settings())
	}
}

func (d *differ) offsite(old, next *VolumeSpec) {
	for _, p := range byName(old.Backups, next.Backups, func(b *Backup) string { return b.Name }) {
		key := volumeKey(next.Name) + ".backups[" + p.name + "]"
		if p.next == nil {
			d.add(Change{Op: OpRemove, Key: key, Old: p.old.Repository.Location, Danger: "no more backups will be made; the existing ones remain"})
			continue
		}
		dangers := map[string]string{}
		if p.old != nil {
			if was, is := p.old.Retention(), p.next.Retention(); is.Last < was.Last || is.Daily < was.Daily || is.Weekly < was.Weekly || is.Monthly < was.Monthly {
				dangers["keep"] = "older backups will be deleted"
			}
		}
		d.settings(key, cmp.Or(p.old, &Backup{}).settings(), p.next.settings(), dangers)
	}
	for _, p := range byName(old.Mirrors, next.Mirrors, func(m *Mirror) string { return m.Export }) {
		if key := volumeKey(next.Name) + ".mirrors[" + p.name + "]"; p.next == nil {
			d.add(Change{Op: OpRemove, Key: key, Danger: "the mirror's snapshots will be deleted, so it cannot be continued without a full copy"})
		} else {
			d.settings(key, cmp.Or(p.old, &Mirror{}).settings(), p.next.settings(), nil)
		}
	}
}

func (d *differ) settings(key string, old, next []setting, dangers map[string]string) {
	for i, s := range next {
		d.value(key+"."+s.key, old[i].value, s.value, dangers[s.key])
	}
}
