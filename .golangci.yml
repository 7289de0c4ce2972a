# The linters of `./dev lint`, which pins their version and passes the build tags. Rules that no
# linter can check are tests in test/policy.
version: "2"

linters:
  default: none
  enable:
    - errcheck
    - forbidigo
    - gocritic
    - govet
    - ineffassign
    - lll
    - nolintlint
    - revive
    - staticcheck
    - unused

  settings:
    errcheck:
      exclude-functions:
        # These print to terminals and buffers, where a failure cannot be reported.
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln

    # The exclusions below say where each pattern applies. They find it by its message.
    forbidigo:
      forbid:
        - pattern: ^time\.(Now|Since|Until|After|AfterFunc|Sleep|Tick|NewTimer|NewTicker)$
          msg: deterministic code gets the time from its caller
        - pattern: ^\w*rand\.\w+$
          msg: deterministic code gets random numbers from its caller

        - pattern: ^net\.((Dial|Listen)(Timeout|TCP|UDP|IP|Unix\w*|Packet)?$|(Lookup|Resolve|Default|Interface)\w+)
          msg: use the context's platform for the network
        - pattern: ^(tls\.(Dial\w*|Listen)|smtp\.(Dial|SendMail)|http\.(Get|Head|Post\w*|Default(Client|Transport)))\b
          msg: use the context's platform for connections
        - pattern: ^((unix|syscall)\.Socket|netlink\.\w+)$
          msg: use the context's platform for sockets
        - pattern: ^((unix|syscall)\.ForkExec|exec\.Command\w*|os\.StartProcess)$
          msg: use the context's platform for subprocesses
        - pattern: ^(clock\.System|platform\.OS)$
          msg: use the context's platform instead of the real one

        - pattern: (\b(t|tb|b|f|T)\.Skip|\.Skip(f|Now)|^testing\.Short)$
          msg: a test must run whenever it is compiled, so give its file a build tag
        - pattern: ^(\w*rand\.(N|U?[iI]nt\w*|\w*Float\d+|Perm|Shuffle|Read|Text)|quick\.Check)$
          msg: a test must repeat its choices, so use package test/seed

    lll:
      line-length: 120
      tab-width: 4

    nolintlint:
      require-explanation: true
      require-specific: true

    staticcheck:
      # The defaults of the standalone program. QF are refactorings for editors, not findings.
      checks: [all, -QF*, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -ST1023]

  exclusions:
    generated: strict
    rules:
      # Whatever must be durable is synced before it is closed, and that error is checked.
      - linters: [errcheck]
        text: Error return value of .(.*\.)?Close. is not checked

      # A struct tag or a link cannot be wrapped.
      - linters: [lll]
        source: '`(json|yaml):".*`$|^\s*//.*://'

      # These packages must behave identically on every replica and in the simulator.
      - linters: [forbidigo]
        text: deterministic code
        path-except: "^internal/(\
          volume(/(schema|txn|filedata|namespace|dataset|snapdiff|acl|content))?|\
          nfs/(nfs3|nfs4|nfs4/state|locks|mount|rquota|rangelock|gateway|serving)|\
          wire/(xdr|exportfs)|cluster(/config)?|base/clusterversion|server/placement|admin/alert\
          )/[^/]+$"

      # Nodes and clients reach the machine through package platform. The exceptions are that
      # package, its part for floating addresses, and the parts of commands that are not nodes.
      - linters: [forbidigo]
        text: use the context's platform
        path-except: ^(internal|client)/
      - linters: [forbidigo]
        text: use the context's platform
        path: ^internal/(base/platform|network/address|failover/grouprunner|cli/demo|migrate/knfsd)/

      # Tests and their helpers have rules of their own. The job of swarm is to draw new seeds.
      - linters: [forbidigo]
        text: deterministic code|use the context's platform
        path: (_test\.go|test/[^/]+)$
      - linters: [forbidigo]
        text: a test must
        path-except: ^test/|(_test\.go|test/[^/]+)$
      - linters: [forbidigo]
        text: a test must repeat
        path: ^test/sim/cmd/swarm/

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
  uniq-by-line: false
