#cloud-config
# User data for an AWS Auto Scaling group of one instance, with all state on an EBS volume. Edit the
# first file. See docs/clouds/deploy.md.
write_files:
  - path: /etc/holdfast/setup.env
    content: |
      # The packages to install (.deb or .rpm), each as URL#SHA256. s3:// URLs need the AWS CLI.
      PACKAGES='s3://BUCKET/holdfast_1.2.0_amd64.deb#SHA256 s3://BUCKET/holdfast-aws_1.2.0_amd64.deb#SHA256'
      # The arguments of `holdfast-aws boot`.
      BOOT='--volume-tag Name=nfs --format --client 10.0.0.0/16:rw --route 172.16.0.1'
      # yes declares that the cloud encrypts the data disk, which a node cannot see.
      ENCRYPTED=no

  - path: /usr/local/sbin/holdfast-install
    permissions: "0755"
    content: |
      #!/bin/sh
      # Installs the packages in setup.env, unless that has been done.
      set -euf
      . /etc/holdfast/setup.env
      [ ! -e /etc/holdfast/install.done ] || exit 0
      # A fixed UID lets a disk move to another machine.
      getent passwd holdfast >/dev/null ||
        useradd --system --uid 749 --user-group --home-dir /var/lib/holdfast --shell /usr/sbin/nologin holdfast
      dir=$(mktemp -d)
      trap 'rm -r "$dir"' EXIT
      for package in $PACKAGES; do
        url=${package%#*}
        case $url in
        s3://*) aws s3 cp --only-show-errors "$url" "$dir/package" ;;
        *) curl --fail --silent --show-error --location --output "$dir/package" "$url" ;;
        esac
        echo "${package##*#}  $dir/package" | sha256sum --check --status ||
          { echo "$url does not have the SHA-256 that setup.env gives" >&2; exit 1; }
        case ${url%%\?*} in
        *.rpm) rpm --upgrade --replacepkgs "$dir/package" ;;
        *) dpkg --install "$dir/package" ;;
        esac
      done
      touch /etc/holdfast/install.done

  - path: /usr/local/sbin/holdfast-setup
    permissions: "0755"
    content: |
      #!/bin/sh
      # Makes this instance the server.
      set -euf
      . /etc/holdfast/setup.env
      /usr/local/sbin/holdfast-install
      [ "${ENCRYPTED:-}" != yes ] || grep -q '^encrypted:' /etc/holdfast/holdfast.yaml ||
        echo 'encrypted: [/var/lib/holdfast]' >>/etc/holdfast/holdfast.yaml
      # After a failure, holdfast-aws.service keeps trying and reports to Auto Scaling.
      holdfast-aws boot $BOOT || systemctl is-enabled --quiet holdfast-aws
      touch /etc/holdfast/setup.done

  # A service repeats the script until it succeeds, in case a download fails.
  - path: /etc/systemd/system/holdfast-setup.service
    content: |
      [Unit]
      Description=Make this machine a Holdfast node
      Wants=network-online.target
      After=network-online.target time-sync.target
      ConditionPathExists=!/etc/holdfast/setup.done
      StartLimitIntervalSec=0

      [Service]
      Type=exec
      ExecStart=/usr/local/sbin/holdfast-setup
      Restart=on-failure
      RestartSec=5s

      [Install]
      WantedBy=multi-user.target

runcmd:
  - [systemctl, enable, --now, --no-block, holdfast-setup.service]
