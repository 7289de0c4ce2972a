#cloud-config
# User data for every machine of a Holdfast cluster, in any cloud. Edit the first three files, and
# give all machines the same text. See docs/clouds/deploy.md.
write_files:
  - path: /etc/holdfast/setup.env
    content: |
      # The packages to install (.deb or .rpm), each as URL#SHA256. s3:// URLs need the AWS CLI.
      PACKAGES='https://example.com/holdfast_1.2.0_amd64.deb#SHA256'
      # The arguments of `holdfast node form`, with every machine of the cluster.
      FORM='--cluster office a=10.0.0.11,zone=one b=10.0.0.12,zone=two c=10.0.0.13,zone=three'
      # A command that prints the secret. Prefer your cloud's secret store: any program on the
      # machine can read the user data.
      SECRET_COMMAND='cat /etc/holdfast/secret'
      # A disk for /var/lib/holdfast, or empty. It is formatted only if it is blank.
      DISK=''
      # yes declares that the cloud encrypts the data disk, which a node cannot see.
      ENCRYPTED=no
      # yes starts holdfast-groups.service, which failover groups and cloud addresses need.
      RUN_GROUPS=no

  # Generate the secret with `head -c 32 /dev/urandom | base64`.
  - path: /etc/holdfast/secret
    permissions: "0600"
    content: |
      SECRET

  # The first configuration. It is applied only to a cluster without volumes and groups, so that a
  # new machine does not undo later changes.
  - path: /etc/holdfast/first-cluster.yaml
    content: |
      volumes:
        - name: main
          address: {kind: ip, ip: 10.0.0.50/24}
          exports:
            - path: /data
              mode: "0777"
              clients:
                - {match: 10.0.0.0/24, options: [rw]}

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
      # Makes this machine a node. It can be repeated. Arguments go to `holdfast node form`.
      set -euf
      . /etc/holdfast/setup.env
      /usr/local/sbin/holdfast-install
      data=/var/lib/holdfast
      if [ -n "$DISK" ] && ! mountpoint -q $data; then
        [ -b "$DISK" ] || { echo "$DISK is not attached yet" >&2; exit 1; }
        signatures=$(wipefs --noheadings "$DISK")
        [ -n "$signatures" ] || mkfs.ext4 -q -L holdfast "$DISK"
        [ "$(blkid -p -s LABEL -o value "$DISK")" = holdfast ] ||
          { echo "$DISK is neither blank nor labeled holdfast, and was left unchanged" >&2; exit 1; }
        grep -q " $data " /etc/fstab ||
          echo "UUID=$(blkid -p -s UUID -o value "$DISK") $data auto defaults,nofail 0 2" >>/etc/fstab
        systemctl daemon-reload
        mount "$DISK" $data
      fi
      install -d -o holdfast -g holdfast -m 750 $data
      [ "${ENCRYPTED:-}" != yes ] || grep -q '^encrypted:' /etc/holdfast/holdfast.yaml ||
        echo 'encrypted: [/var/lib/holdfast]' >>/etc/holdfast/holdfast.yaml
      secret=$(sh -c "$SECRET_COMMAND")
      printf %s "$secret" | holdfast node form --secret-file - $FORM "$@"
      if grep -q '"role": "data"' $data/identity/node.json; then
        [ "$RUN_GROUPS" != yes ] || systemctl enable --now holdfast-groups
        current=$(holdfast config show)
        if [ -s /etc/holdfast/first-cluster.yaml ] && ! echo "$current" | grep -Eq '^(volumes|groups):$'; then
          holdfast config apply -f /etc/holdfast/first-cluster.yaml
        fi
      fi
      touch /etc/holdfast/setup.done

  # A service repeats the script until it succeeds, however late the other machines are.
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
