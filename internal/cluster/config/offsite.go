package config

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"path"
	"path/filepath"
	"strings"
	"time"

	"holdfast/internal/base/calendar"
	"holdfast/internal/base/lists"
)

// Backup is a job that saves snapshots of a volume's exports in a repository.
type Backup struct {
	// Name is the name by which commands refer to the job.
	Name string `json:"name" required:"true" check:"name"`
	// Repository is where the backups are stored.
	Repository Repository `json:"repository" required:"true"`
	// Exports are the exports to back up. The default is all, except read-only mirrors and exports
	// that are being restored.
	Exports []string `json:"exports,omitempty" flag:"export paths"`
	// Every is the interval between backups. A missed backup is made as soon as possible.
	Every Duration `json:"every,omitzero" default:"24h" min:"1m" max:"8760h" flag:"every"`
	// DayOfMonth makes the job run once a month, on this day or on the last day of a shorter month.
	DayOfMonth uint16 `json:"day_of_month,omitempty" min:"1" max:"31" zero:"that the interval applies" since:"19" flag:"day-of-month day"`
	// At is the time of day from which the intervals count, in the cluster's time zone.
	At string `json:"at,omitempty" default:"00:00" check:"time" flag:"at HH:MM"`
	// MaxAge is the age of the newest backup that raises an alert.
	MaxAge Duration `json:"max_age,omitzero" zero:"the default: twice the interval" flag:"max-age"`
	// Keep is how many backups to keep: the last ones, and the newest of so many quarters of an
	// hour (frequent), hours, days, weeks and months that have one.
	Keep Retention `json:"keep,omitzero" default:"last=3,daily=7,weekly=4" flow:"true" flag:"keep rules"`
	// Lock is how long after each backup S3 Object Lock protects all backups that the job keeps.
	// The bucket must have a default retention.
	Lock Duration `json:"lock,omitzero" min:"1h" max:"87600h" zero:"that the job extends no locks" flag:"lock" warn:"removal: the locks of the backups will run out"`
	// Rate is the amount of data per second that the job may write to its repository.
	Rate Size `json:"rate,omitempty" min:"64KiB" zero:"no limit" since:"19" flag:"rate"`
}

// Repository is a place for backups. Readers and the witness see the configuration, so it only
// names its secrets. The cluster stores them, or they are in /etc/holdfast/secrets.
type Repository struct {
	// Location is either s3://BUCKET/PREFIX, or a directory. All data nodes must share a job's
	// directory.
	Location string `json:"location" required:"true" flag:"repository location"`
	// Endpoint is the URL of the S3 server. The default is Amazon's.
	Endpoint string `json:"endpoint,omitempty" flag:"endpoint URL"`
	// Region is the bucket's region. The default is to ask the server.
	Region string `json:"region,omitempty" flag:"region name"`
	// CredentialsFile is a stored secret (secret:NAME) or a file in /etc/holdfast/secrets with the
	// lines aws_access_key_id= and aws_secret_access_key=. The default is the machine's IAM role.
	CredentialsFile string `json:"credentials_file,omitempty" flag:"credentials-file file" stored:"s3-credentials"`
	// KeyFile is a stored secret (secret:NAME) or a file in /etc/holdfast/secrets with at least 32
	// random characters, with which the backups are encrypted. The command
	// "holdfast backup change-key" replaces it.
	KeyFile string `json:"key_file,omitempty" flag:"key-file file" stored:"backup-key"`
	// AsOf is a past time, such as 2026-03-01T12:00:00Z, as of which to read a bucket with
	// versioning. A job cannot have it.
	AsOf string `json:"as_of,omitempty" flag:"as-of time"`
}

// Retention keeps the Last newest backups, and the newest one of each of so many quarters of an
// hour, hours, days, weeks and months that have a backup.
type Retention struct {
	Last     uint16 `json:"last,omitempty"`
	Frequent uint16 `json:"frequent,omitempty" since:"19"`
	Hourly   uint16 `json:"hourly,omitempty" since:"19"`
	Daily    uint16 `json:"daily,omitempty"`
	Weekly   uint16 `json:"weekly,omitempty"`
	Monthly  uint16 `json:"monthly,omitempty"`
}

// Mirror pairs an export with one in another cluster. Both clusters have such an entry. The side
// that is writable sends its changes, and `holdfast mirror promote` and `demote` choose that side.
type Mirror struct {
	// Export is the export in this cluster. Nested exports with separate files are not part of the
	// mirror.
	Export string `json:"export" required:"true"`
	// Accept is the name of the certificate with which the other cluster may send changes here.
	Accept string `json:"accept,omitempty" check:"word" flag:"accept name"`
	// To are all data nodes of the other cluster, as HOST or HOST:PORT.
	To []string `json:"to,omitempty" check:"peer" flag:"to hosts"`
	// CertificateFile is a stored secret (secret:NAME) or a file in /etc/holdfast/secrets with the
	// certificate that the other cluster issued.
	CertificateFile string `json:"certificate_file,omitempty" flag:"certificate-file file" stored:"mirror-certificate"`
	// ToVolume is the volume in the other cluster, if its name differs.
	ToVolume string `json:"to_volume,omitempty" check:"name" flag:"to-volume name"`
	// ToExport is the export in the other cluster, if its path differs.
	ToExport string `json:"to_export,omitempty" check:"export" flag:"to-export path"`
	// Every is the interval between transfers.
	Every Duration `json:"every,omitzero" default:"5m" min:"1s" max:"8760h" flag:"every"`
	// MaxLag is the lag that raises an alert.
	MaxLag Duration `json:"max_lag,omitzero" zero:"the default: three intervals, and at least 5m" flag:"max-lag"`
	// Rate is the amount of data per second that this side may send.
	Rate Size `json:"rate,omitempty" min:"64KiB" zero:"no limit" since:"19" flag:"rate"`
}

// timeOfDayLayout is the layout of Backup.At for time.Parse.
const timeOfDayLayout = "15:04"

// String returns the rules as a flag takes them.
func (r Retention) String() string { return pairsText(r) }

// Keeps returns the numbers other than Last, in the order of SnapshotPeriods.
func (r Retention) Keeps() [len(SnapshotPeriods)]uint16 {
	return [...]uint16{r.Frequent, r.Hourly, r.Daily, r.Weekly, r.Monthly}
}

// UnmarshalJSON sets omitted fields to zero, rather than leaving those of the default.
func (r *Retention) UnmarshalJSON(text []byte) error {
	type plain Retention // lacks this method, which would otherwise call itself
	return unmarshal(text, (*plain)(r))
}

// UnmarshalJSON sets omitted fields to their defaults.
func (b *Backup) UnmarshalJSON(text []byte) error {
	type plain Backup // lacks this method, which would otherwise call itself
	return unmarshal(text, (*plain)(b))
}

// UnmarshalJSON sets omitted fields to their defaults.
func (m *Mirror) UnmarshalJSON(text []byte) error {
	type plain Mirror // lacks this method, which would otherwise call itself
	return unmarshal(text, (*plain)(m))
}

// Interval returns Every or its default, or the length of a long month for a monthly job.
func (b *Backup) Interval() time.Duration {
	if b.DayOfMonth != 0 {
		return 31 * 24 * time.Hour
	}
	return time.Duration(cmp.Or(b.Every, Default[Backup]().Every))
}

// PeriodAt returns the time from the last backup that is due by an instant to the next one.
func (b *Backup) PeriodAt(t time.Time, zone *time.Location) calendar.Span {
	if b.DayOfMonth != 0 {
		return calendar.Monthly(int(b.DayOfMonth), b.Offset(), t, zone)
	}
	return calendar.Every(b.Interval(), b.Offset(), t, zone)
}

// Offset returns At as the time since midnight.
func (b *Backup) Offset() time.Duration {
	t, _ := time.Parse(timeOfDayLayout, b.At) // the zero time is the default
	return time.Duration(t.Hour())*time.Hour + time.Duration(t.Minute())*time.Minute
}

// AgeLimit returns MaxAge, or its default.
func (b *Backup) AgeLimit() time.Duration { return cmp.Or(time.Duration(b.MaxAge), 2*b.Interval()) }

// LockUntil returns until when the job's objects must be locked after a backup at the given time.
// The result advances in steps of a quarter of Lock, because extending the locks takes an S3
// request for every object.
func (b *Backup) LockUntil(backup time.Time) time.Time {
	step := (time.Duration(b.Lock) / 4).Truncate(time.Second)

	// Adding a step before truncating rounds up, so the locks last at least as long as Lock.
	return backup.Add(time.Duration(b.Lock) + step).Truncate(step).UTC()
}

// Retention returns Keep, or its default.
func (b *Backup) Retention() Retention {
	return cmp.Or(b.Keep, Default[Backup]().Keep)
}

// Interval returns Every, or its default.
func (m *Mirror) Interval() time.Duration {
	return time.Duration(cmp.Or(m.Every, Default[Mirror]().Every))
}

// LagLimit returns MaxLag, or its default.
func (m *Mirror) LagLimit() time.Duration {
	defaultLimit := max(3*m.Interval(), 5*time.Minute)
	return cmp.Or(time.Duration(m.MaxLag), defaultLimit)
}

// IsS3 reports whether the repository is in S3.
func (r *Repository) IsS3() bool { return strings.HasPrefix(r.Location, "s3://") }

// Backup returns the backup job with the given name, or nil.
func (v *VolumeSpec) Backup(name string) *Backup {
	return lists.Find(v.Backups, func(b *Backup) bool { return b.Name == name })
}

// Mirror returns the mirror of an export, or nil.
func (v *VolumeSpec) Mirror(export string) *Mirror {
	return lists.Find(v.Mirrors, func(m *Mirror) bool { return m.Export == export })
}

// SecretsDir returns the directory for the secrets of backups and mirrors, which is next to the
// node's configuration file.
func (l *Local) SecretsDir() string { return filepath.Join(filepath.Dir(l.NotifyDir()), "secrets") }

// Validate validates a repository that is not part of a specification.
func (r *Repository) Validate() error {
	checker := newChecker()
	checker.checkRepository(r, "repository")
	return checker.result()
}

// CheckKeyChange validates a request to replace the repository's key with the one in newKeyFile.
func (r *Repository) CheckKeyChange(newKeyFile string) error {
	switch {
	case r.AsOf != "":
		return errors.New("a repository's past keeps its key: omit --as-of")
	case newKeyFile == "":
		return errors.New("specify the file with the new key")
	}

	checker := newChecker()
	checker.checkSecretFile("new_key_file", newKeyFile)
	return checker.result()
}

// OldKeyWarnings returns a warning for each backup job that uses a key file which has been replaced
// for another repository.
func (s *Spec) OldKeyWarnings(keyFile string) (warnings []string) {
	for i := range s.Volumes {
		volume := &s.Volumes[i]
		for _, job := range volume.Backups {
			if job.Repository.KeyFile == keyFile {
				warnings = append(warnings, fmt.Sprintf("backup job %s of volume %s still uses %s: "+
					"keep that file until you have changed its key too", job.Name, volume.Name, keyFile))
			}
		}
	}
	return warnings
}

// checkOffsite validates a volume's backup jobs and mirrors. locations collects the repositories of
// all volumes, with the keys that define them.
func (d *decoder) checkOffsite(volume *VolumeSpec, key string, locations map[string]string) {
	names := map[string]string{}
	for i := range volume.Backups {
		job := &volume.Backups[i]
		jobKey := fmt.Sprintf("%s.backups[%d]", key, i)
		checkUnique(d, names, jobKey+".name", job.Name, "the name")
		d.checkBackup(volume, job, jobKey, locations)
	}

	mirrored := map[string]string{}
	for i := range volume.Mirrors {
		mirror := &volume.Mirrors[i]
		mirrorKey := fmt.Sprintf("%s.mirrors[%d]", key, i)
		if d.usable(mirrorKey + ".export") {
			d.checkExportReference(volume, mirrorKey+".export", mirror.Export, mirrored)
		}
		d.checkMirror(mirror, mirrorKey)
	}
}

// checkBackup validates one backup job of a volume, and adds its repository to locations.
func (d *decoder) checkBackup(volume *VolumeSpec, job *Backup, key string, locations map[string]string) {
	repo := &job.Repository
	repoKey := key + ".repository"
	if d.usable(repoKey + ".location") {
		d.checkRepository(repo, repoKey)

		// Buckets of the same name on different servers are different locations.
		location := strings.TrimSuffix(repo.Location, "/") + " " + repo.Endpoint
		checkUnique(d, locations, repoKey+".location", strings.TrimSpace(location), "the location")
	}
	if repo.AsOf != "" {
		d.failAt(repoKey+".as_of",
			"a job cannot write to the past; use --as-of with `holdfast backup list`, `verify` or `restore`")
	}

	lockWorks := repo.IsS3() && time.Duration(job.Lock) > job.Interval()
	if job.Lock != 0 && !lockWorks {
		d.failAt(key+".lock", "a lock needs a location in S3, and must be longer than the interval, %v",
			Duration(job.Interval()))
	}

	listed := map[string]string{}
	for i, export := range job.Exports {
		d.checkExportReference(volume, fmt.Sprintf("%s.exports[%d]", key, i), export, listed)
	}

	hasOwnInterval := job.Every != 0 && job.Every != Default[Backup]().Every
	if job.DayOfMonth != 0 && hasOwnInterval {
		d.failAt(key+".day_of_month", "a job runs either monthly or every %v; set every to %v, or day_of_month to none",
			job.Every, Default[Backup]().Every)
	}
	d.checkInterval(key+".max_age", Duration(job.Interval()), job.MaxAge)
}

// checkExportReference checks that a backup job or a mirror names an export that exists and is not
// yet in seen.
func (d *decoder) checkExportReference(volume *VolumeSpec, key, export string, seen map[string]string) {
	checkUnique(d, seen, key, export, "the export")
	if volume.Export(export) == nil {
		d.failAt(key, "the volume does not export %q; export it, or remove it from this backup job or mirror first",
			export)
	}
}

// checkInterval checks that limit, the age at which a backup job or a mirror raises an alert, is
// longer than every, the interval between its runs. A limit of 0 selects the default, which is
// always long enough.
func (d *decoder) checkInterval(key string, every, limit Duration) {
	if limit != 0 && limit <= every {
		d.failAt(key, "%v would always raise the alert; it must be longer than the interval, %v", limit, every)
	}
}

// checkRepository checks the form of a repository's settings, without accessing it.
func (d *decoder) checkRepository(repo *Repository, key string) {
	dir := path.Clean(repo.Location)
	hasS3Settings := repo.Endpoint+repo.Region+repo.CredentialsFile+repo.AsOf != ""
	switch {
	case !validLocation(repo.Location):
		d.failAt(key+".location", "write s3://BUCKET/PREFIX, or the absolute path of a directory, without spaces")
	case dir == "/tmp" || dir == "/var/tmp":
		d.failAt(key+".location", "the service has its own %s, which is deleted when it stops; use another directory",
			repo.Location)
	case !repo.IsS3() && hasS3Settings:
		d.failAt(key, "endpoint, region, credentials_file and as_of apply only to a location in S3")
	}

	if _, err := time.Parse(time.RFC3339, repo.AsOf); repo.AsOf != "" && err != nil {
		d.failAt(key+".as_of", "write a time with its zone, such as 2026-03-01T12:00:00Z")
	}
	if repo.Endpoint != "" && !validEndpoint(repo.Endpoint) {
		d.failAt(key+".endpoint", "write only a scheme and a host, such as https://minio.example.com:9000")
	}
	if repo.Region != "" && !isWord(repo.Region) {
		d.failAt(key+".region", "invalid region %q", repo.Region)
	}

	d.checkSecretFile(key+".credentials_file", repo.CredentialsFile)
	d.checkSecretFile(key+".key_file", repo.KeyFile)
}

// validLocation reports whether location is in an S3 bucket, or is an absolute path other than /.
func validLocation(location string) bool {
	if !isWord(location) {
		return false
	}
	if rest, isS3 := strings.CutPrefix(location, "s3://"); isS3 {
		bucket, _, _ := strings.Cut(rest, "/")
		return validHost(bucket)
	}
	return path.IsAbs(location) && path.Clean(location) != "/"
}

// validEndpoint reports whether endpoint is an HTTP or HTTPS URL with nothing but a host.
func validEndpoint(endpoint string) bool {
	parsed, err := url.Parse(endpoint)
	if err != nil || !isWord(endpoint) || parsed.Host == "" {
		return false
	}

	isHTTP := parsed.Scheme == "https" || parsed.Scheme == "http"
	onlyHost := strings.TrimSuffix(endpoint, "/") == parsed.Scheme+"://"+parsed.Host
	return isHTTP && onlyHost
}

// checkSecretFile confines a file to Local.SecretsDir. The message omits the value, which may be a
// misplaced secret.
func (d *decoder) checkSecretFile(key, name string) {
	if name == "" {
		return
	}
	if !isWord(name) || strings.Contains(name, "/") || name[0] == '.' {
		secretsDir := path.Join(path.Dir(DefaultLocalPath), "secrets")
		d.failAt(key, "write the name of a file in %s, without the directory, or secret:NAME", secretsDir)
	}
}

// checkMirror checks a mirror's settings against each other.
func (d *decoder) checkMirror(mirror *Mirror, key string) {
	switch {
	case mirror.Accept == "" && len(mirror.To) == 0:
		d.failAt(key, "a mirror needs `to` to send changes, `accept` to receive them, or both")
	case (len(mirror.To) == 0) != (mirror.CertificateFile == ""):
		d.failAt(key, "`to` and `certificate_file` are needed together")
	}

	d.checkSecretFile(key+".certificate_file", mirror.CertificateFile)
	d.checkInterval(key+".max_lag", mirror.Every, mirror.MaxLag)
}

// hint implements hinter.
func (*Repository) hint(key string) string {
	switch key {
	case "key", "password", "access_key", "secret_key", "credentials":
		return "all users who can read the configuration would see it; put it in a file on each data node, " +
			"and name that file in key_file or credentials_file" + storeHint
	}
	return ""
}

// warning implements warner.
func (b *Backup) warning(key string, old any) string {
	if key == "keep" && b.Retention().keepsFewerThan(old.(*Backup).Retention()) {
		return "older backups will be deleted"
	}
	return ""
}

// keepsFewerThan reports whether any rule of r keeps fewer backups than the same rule of old.
func (r Retention) keepsFewerThan(old Retention) bool {
	for period, keep := range r.Keeps() {
		if keep < old.Keeps()[period] {
			return true
		}
	}
	return r.Last < old.Last
}
