package testnet

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/miekg/dns"
)

// SecondaryPrograms lists the programs that [Lab.StartSecondary] uses. Pass them to
// [RequirePrograms] before calling [EnterLab].
var SecondaryPrograms = []string{"knotd", "named", "nsd", "pdns_server",
	"knotc", "rndc", "nsd-control", "pdnsutil", "pdns_control", "sqlite3"}

// pdnsSchema is the path of the database schema in the pdns-backend-sqlite3 package.
const pdnsSchema = "/usr/share/doc/pdns-backend-sqlite3/schema.sqlite3.sql"

// A Secondary is a running third-party name server that transfers its zones from a primary.
type Secondary struct {
	*Process
	lab            *Lab
	software       string
	startCommand   []string
	controlCommand []string // the control program and its fixed arguments
	dir            string
	// Address and Address6 are the IPv4 and IPv6 addresses on which it listens, on port 53.
	Address, Address6 string
}

// StartSecondary starts a name server on port 53 of an IPv4 address and of a matching IPv6 address,
// such as 2001:db8::61 for 192.0.2.61. software is "knot", "bind", "nsd" or "powerdns". config is
// the text that an operator would add to the server's configuration; for PowerDNS it is a shell
// script.
func (l *Lab) StartSecondary(software, address, config string) *Secondary {
	l.Helper()
	s := &Secondary{
		lab:      l,
		software: software,
		Address:  address,
		Address6: "2001:db8::" + address[strings.LastIndexByte(address, '.')+1:],
	}
	s.dir = filepath.Dir(filepath.Dir(l.WriteFile(filepath.Join(software+"-"+address, "zones", "none"), "")))
	l.Run("ip", "addr", "replace", address+"/32", "dev", "lo") // BIND only listens on explicitly assigned addresses
	l.Run("ip", "addr", "replace", s.Address6+"/128", "dev", "lo", "nodad")
	if software == "powerdns" {
		l.setUpPowerDNS(s.dir, address+", "+s.Address6)
	}
	s.configure(config)
	s.Start()
	return s
}

// configure writes the server's configuration, including the operator's config.
func (s *Secondary) configure(config string) {
	l := s.lab
	dir := s.dir
	address := s.Address
	l.Helper()
	relDir := filepath.Base(dir)
	file := filepath.Join(relDir, "server.conf")
	switch s.software {
	case "knot":
		// Knot's templates do not inherit the storage directory, so set it in each. Shorten key
		// rollovers from hours to seconds. All lab addresses are local, so also set the source
		// address, because PowerDNS only accepts notifications from its primaries.
		config = strings.NewReplacer("    master: [", "    storage: "+dir+"/zones\n    master: [",
			"    address: ", "    via: ["+address+", \""+s.Address6+"\"]\n    address: ",
			"    rrsig-refresh:",
			"    propagation-delay: 1\n    dnskey-ttl: 1\n    zone-max-ttl: 1\n    rrsig-refresh:").Replace(config)
		s.controlCommand = []string{"knotc", "-b", "-s", filepath.Join(dir, "knot.sock")}
		s.startCommand = []string{"knotd", "-c", l.WriteFile(file, fmt.Sprintf(`server:
  rundir: %[1]s
  listen: [%[2]s@53, "%[4]s@53"]
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: %[1]s
log:
  - target: stderr
    any: info
%[3]s`, dir, address, config, s.Address6))}
	case "bind":
		var options strings.Builder // config lists in comments the lines that belong in the options block
		for line := range strings.Lines(config) {
			if option, ok := strings.CutPrefix(line, "//     "); ok {
				options.WriteString("  " + option)
			}
		}
		config = strings.ReplaceAll(config, "    signatures-refresh",
			"    dnskey-ttl PT1S; publish-safety PT1S; zone-propagation-delay PT1S; parent-ds-ttl PT1S; parent-propagation-delay PT1S;\n    signatures-refresh")
		control := `key "lab" { algorithm hmac-sha256; secret "bGFi"; };`
		s.controlCommand = []string{"rndc", "-s", address, "-c",
			l.WriteFile(filepath.Join(relDir, "rndc.conf"), control+` options { default-key "lab"; };`)}
		s.startCommand = []string{"named", "-g", "-n", "1", "-c", l.WriteFile(file, fmt.Sprintf(`options {
  directory "%[1]s/zones";
  pid-file none;
  session-keyfile none;
  listen-on { %[2]s; };
  listen-on-v6 { %[6]s; };
  recursion no;
  dnssec-validation no;
%[4]s};
%[5]s
controls { inet %[2]s allow { any; } keys { "lab"; }; };
%[3]s`, dir, address, config, options.String(), control, s.Address6))}
	case "nsd":
		config = strings.ReplaceAll(config, "/var/lib/nsd/", dir+"/zones/")
		conf := l.WriteFile(file, fmt.Sprintf(`server:
  ip-address: %[2]s
  ip-address: %[4]s
  server-count: 1
  username: ""
  zonesdir: "%[1]s/zones"
  database: "%[1]s/nsd.db"
  zonelistfile: "%[1]s/zone.list"
  xfrdfile: "%[1]s/xfrd.state"
  xfrdir: "%[1]s"
  pidfile: ""
remote-control:
  control-enable: yes
  control-interface: "%[1]s/nsd.sock"
%[3]s`, dir, address, config, s.Address6))
		s.controlCommand = []string{"nsd-control", "-c", conf}
		s.startCommand = []string{"nsd", "-d", "-V", "2", "-c", conf}
	case "powerdns":
		s.startCommand = []string{"pdns_server", "--config-dir=" + dir}
		s.controlCommand = []string{"pdns_control", "--config-dir=" + dir}
		commands := strings.NewReplacer("/var/lib/powerdns/pdns.sqlite3",
			filepath.Join(dir, "zones.sqlite3"), "/etc/powerdns/pdns.d/", dir+"/pdns.d/").Replace(config)
		l.Run("sh", "-e", "-c", "pdnsutil() { command pdnsutil --config-dir="+dir+` "$@"; }`+"\n"+commands)
	default:
		l.Fatalf("unknown secondary software %q", s.software)
	}
}

// Reconfigure replaces the configuration of the running server, and applies it with the commands
// that follow "Then run: " in config.
func (s *Secondary) Reconfigure(config string) {
	s.lab.Helper()
	s.configure(config)
	_, followUp, _ := strings.Cut(config, "Then run: ")
	followUp, _, _ = strings.Cut(followUp, "\n")
	for command := range strings.SplitSeq(followUp, "; ") {
		args := strings.Fields(command)
		switch {
		case len(args) > 2 && args[0] == "systemctl" && args[1] == "restart":
			s.Stop()
			s.Start()
		case len(args) > 0 && args[0] == s.controlCommand[0]:
			s.lab.Eventually(startTimeout, command, func() error { return s.Control(args[1:]...) }) // retry, because the server may have just started
		default:
			s.lab.Fatalf("%s configuration has unsupported command %q", s.software, command)
		}
	}
}

// setUpPowerDNS creates the base configuration and database of PowerDNS.
func (l *Lab) setUpPowerDNS(dir, address string) {
	l.Helper()
	l.WriteFile(filepath.Join(filepath.Base(dir), "pdns.d", "none"), "")
	l.WriteFile(filepath.Join(filepath.Base(dir), "pdns.conf"), fmt.Sprintf(`launch=gsqlite3
gsqlite3-database=%[1]s/zones.sqlite3
gsqlite3-pragma-synchronous=0
local-address=%[2]s
socket-dir=%[1]s
setuid=
setgid=
include-dir=%[1]s/pdns.d
cache-ttl=0
query-cache-ttl=0
negquery-cache-ttl=0
zone-metadata-cache-ttl=0
loglevel=5
`, dir, address))
	l.Run("sqlite3", filepath.Join(dir, "zones.sqlite3"), ".read "+pdnsSchema)
}

// Start starts the server, or restarts it after [Secondary.Stop] or [Secondary.Crash].
func (s *Secondary) Start() {
	s.lab.Helper()
	s.Process = s.lab.Start(s.software+"-"+s.Address,
		exec.Command(s.lab.ProgramPath(s.startCommand[0]), s.startCommand[1:]...))
}

// Control runs the server's control program, such as knotc or rndc, with the given arguments.
func (s *Secondary) Control(command ...string) error {
	command = append(s.controlCommand[1:len(s.controlCommand):len(s.controlCommand)], command...)
	out, err := exec.Command(s.lab.ProgramPath(s.controlCommand[0]), command...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(command, " "), err, out)
	}
	return nil
}

// Stop shuts the server down cleanly, so that it keeps its zones.
func (s *Secondary) Stop() { s.SignalAndWait(syscall.SIGTERM) }

// Crash kills the server and its child processes, as in a power failure. Data that it has not
// written to disk is lost.
func (s *Secondary) Crash() {
	_ = syscall.Kill(-s.Cmd.Process.Pid, syscall.SIGKILL) // the whole process group; an error means that it has already exited
	<-s.Done
	for {
		// Reap the orphaned children, which hold the sockets until they exit.
		if _, err := syscall.Wait4(-s.Cmd.Process.Pid, nil, 0, nil); err == syscall.ECHILD {
			return
		}
	}
}

// QuerySerial returns the SOA serial of the zone at apex on server.
func QuerySerial(server, apex string) (uint32, error) {
	r, err := Query(server, apex, dns.TypeSOA)
	if err != nil {
		return 0, err
	}
	if r.Rcode != dns.RcodeSuccess || len(r.Answer) != 1 {
		return 0, fmt.Errorf("%s answers %s", server, dns.RcodeToString[r.Rcode])
	}
	return r.Answer[0].(*dns.SOA).Serial, nil
}

// TransferZone performs an AXFR from server with the given TSIG key. It returns the zone's serial
// and the set of all other records in presentation format.
func TransferZone(server, apex, key, secret string) (serial uint32, records map[string]bool, err error) {
	m := new(dns.Msg).SetAxfr(dns.Fqdn(apex))
	m.SetTsig(dns.Fqdn(key), dns.HmacSHA256, 300, time.Now().Unix())
	t := dns.Transfer{
		DialTimeout: 30 * time.Second,
		ReadTimeout: 30 * time.Second,
		TsigSecret:  map[string]string{dns.Fqdn(key): secret},
	}
	in, err := t.In(m, server)
	if err != nil {
		return 0, nil, err
	}
	records = make(map[string]bool)
	for e := range in {
		if e.Error != nil {
			err = e.Error
			continue
		}
		for _, rr := range e.RR {
			if soa, ok := rr.(*dns.SOA); ok {
				serial = soa.Serial
				continue
			}
			rr.Header().Name = strings.ToLower(rr.Header().Name)
			records[rr.String()] = true
		}
	}
	return serial, records, err
}
