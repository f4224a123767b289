// Generates certificate chains with a few oddities each, and prints them with the verdict of crypto/x509 as JSON lines.
//
// Usage: go run chains.go SEED COUNT
package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	secure "crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"math/big"
	"math/rand"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"time"
)

type sample struct {
	Story   []string `json:"story"`
	Chain   [][]byte `json:"chain"`
	Roots   [][]byte `json:"roots"`
	Host    string   `json:"host"` // empty for a client
	NowSecs int64    `json:"now_secs"`
	Refusal string   `json:"refusal"`
}

type draft struct {
	x509.Certificate
	key crypto.Signer
}

type oddity struct {
	name  string
	apply func(*draft)
}

var (
	random    *rand.Rand
	now       = time.Unix(1_900_000_000, 0)
	otherKeys = []crypto.Signer{
		must(rsa.GenerateKey(secure.Reader, 2048)),
		must(ecdsa.GenerateKey(elliptic.P256(), secure.Reader)),
		must(ecdsa.GenerateKey(elliptic.P384(), secure.Reader)),
	}
	domains   = []string{"test", "a.test", ".a.test", "A.Test", "web.a.test", "eb.a.test", "b.test", "", "a.test."}
	mailboxes = []string{"me@a.test", "Me@a.test", "me@A.test", "me@x.a.test", "me@b.test", "a.test"}
)

var general = []oddity{
	{"end", func(d *draft) { d.NotAfter = now.Add(pick(-time.Second, 0)) }},
	{"start", func(d *draft) { d.NotBefore = now.Add(pick(time.Second, 0)) }},
	{"CA flipped", func(d *draft) { d.IsCA = !d.IsCA }},
	{"no basic constraints", func(d *draft) { d.BasicConstraintsValid = false }},
	{"path length", func(d *draft) { d.MaxPathLen = pick(0, 1, 2); d.MaxPathLenZero = true }},
	{"key usage", func(d *draft) { d.KeyUsage = pick(x509.KeyUsageCertSign, x509.KeyUsageDigitalSignature) }},
	{"extended key usage", func(d *draft) {
		d.ExtKeyUsage = some(x509.ExtKeyUsageAny, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageCodeSigning)
	}},
	{"shared subject", func(d *draft) { d.Subject.CommonName = "0" }},
	{"kind of key", func(d *draft) { d.key = pick(otherKeys...) }},
	{"unknown extension", func(d *draft) { d.extend(99, "0500") }},
	{"repeated extension", func(d *draft) { d.extend(98, "0500"); d.extend(98, "0500") }},
	{"damaged restriction", func(d *draft) { d.extend(pick(15, 17, 19, 30, 33, 36, 37, 54), "0500") }},
	{"damaged subtrees", func(d *draft) { d.extend(30, pick("3000", "3004a1020500", "3007a1053003870101")) }},
	{"directory subtree", func(d *draft) { d.extend(30, "3008a0063004a4023000") }},
	{"odd alternative name", func(d *draft) { d.extend(17, pick("300388012a", "3003870101", "30048202c3a4")) }},
}

var names = []oddity{
	{"hosts", func(d *draft) {
		d.DNSNames = some("*.a.test", "WEB.a.test", "a.test", "*.test", "w*.a.test", "web.a.test.", "a_b.b.test", "*")
	}},
	{"addresses", func(d *draft) { d.IPAddresses = some(net.ParseIP("192.0.2.1"), net.ParseIP("2001:db8::1")) }},
	{"mailboxes", func(d *draft) { d.EmailAddresses = some(mailboxes...) }},
	{"URI", func(d *draft) {
		d.URIs = append(d.URIs, must(url.Parse(pick("spiffe://a.test/x", "https://u@x.a.test:1/", "s://b.test", "urn:a", "s://192.0.2.1"))))
	}},
	{"host subtrees", func(d *draft) { *pick(&d.PermittedDNSDomains, &d.ExcludedDNSDomains) = some(domains...) }},
	{"URI subtrees", func(d *draft) { *pick(&d.PermittedURIDomains, &d.ExcludedURIDomains) = some(domains...) }},
	{"mail subtrees", func(d *draft) { *pick(&d.PermittedEmailAddresses, &d.ExcludedEmailAddresses) = some(mailboxes...) }},
	{"networks", func(d *draft) {
		_, network, _ := net.ParseCIDR(pick("192.0.2.0/25", "192.0.2.128/25", "0.0.0.0/0", "2001:db8::/32"))
		*pick(&d.PermittedIPRanges, &d.ExcludedIPRanges) = []*net.IPNet{network}
	}},
}

var policies = []oddity{
	{"policies", func(d *draft) { d.Policies = some(policy("1.2.1"), policy("1.2.2"), policy("2.5.29.32.0")) }},
	{"no policies", func(d *draft) { d.Policies = nil }},
	{"policy constraints", func(d *draft) { d.extend(36, fmt.Sprintf("300680010%d81010%d", pick(0, 1, 2), pick(0, 1, 9))) }},
	{"policy mapping", func(d *draft) { d.extend(33, fmt.Sprintf("300a300806022a0%d06022a0%d", pick(1, 2), pick(1, 2))) }},
	{"inhibit anyPolicy", func(d *draft) { d.extend(54, pick("020100", "020101")) }},
	{"shared subject", func(d *draft) { d.Subject.CommonName = "0" }},
}

func main() {
	random = rand.New(rand.NewSource(int64(must(strconv.Atoi(os.Args[1])))))
	for range must(strconv.Atoi(os.Args[2])) {
		s := generate()
		if err := s.verify(); err != nil {
			s.Refusal = err.Error()
		}
		fmt.Printf("%s\n", must(json.Marshal(s)))
	}
}

func generate() *sample {
	s := &sample{Story: []string{}, NowSecs: now.Unix()}
	s.Host = pick("", "", "", "", "web.a.test", "web.a.test", "Web.a.test.", pick("a.test", "192.0.2.1"))
	// Oddities of one theme are more likely to meet.
	theme := pick(general, names, policies, slices.Concat(general, names, policies))
	last := pick(0, 1, 1, 2, 2, 3, 4)

	var issuer *draft
	for level := range last + 1 {
		plain := newDraft(level, last)
		own := s.vary(plain, theme, level)
		if level == 0 {
			issuer = own
		}
		copies := [][]byte{own.signedBy(issuer)}
		// A renewed authority offers a second path.
		if level < last && random.Intn(5) == 0 {
			copies = append(copies, s.vary(plain, theme, level).signedBy(issuer))
		}

		if level == 0 || random.Intn(12) == 0 {
			s.Roots = append(s.Roots, copies...)
		}
		if level == last || random.Intn(15) > 0 {
			s.Chain = append(copies, s.Chain...)
		}
		issuer = own
	}

	between := s.Chain[1:]
	random.Shuffle(len(between), func(i, j int) { between[i], between[j] = between[j], between[i] })
	return s
}

func newDraft(level, last int) draft {
	d := draft{key: newKey()}
	d.SerialNumber = big.NewInt(1)
	d.Subject.CommonName = strconv.Itoa(level)
	d.NotBefore = now.Add(-time.Hour)
	d.NotAfter = now.Add(time.Hour)
	d.BasicConstraintsValid = true
	d.IsCA = level < last
	d.Policies = []x509.OID{policy(pick("1.2.1", "2.5.29.32.0"))}
	if level == last {
		d.DNSNames = []string{"web.a.test"}
	}
	return d
}

func (s *sample) vary(d draft, theme []oddity, level int) *draft {
	for _, at := range random.Perm(len(theme))[:pick(0, 0, 1, 1, 2, 3)] {
		theme[at].apply(&d)
		s.Story = append(s.Story, fmt.Sprintf("%d: %s", level, theme[at].name))
	}
	if !d.IsCA {
		d.MaxPathLen = -1
	}
	return &d
}

func (d *draft) signedBy(issuer *draft) []byte {
	key := issuer.key
	if random.Intn(40) == 0 {
		key = newKey()
	}
	return must(x509.CreateCertificate(secure.Reader, &d.Certificate, &issuer.Certificate, d.key.Public(), key))
}

// extend adds the extension 2.5.29.number.
func (d *draft) extend(number int, value string) {
	id := asn1.ObjectIdentifier{2, 5, 29, number}
	d.ExtraExtensions = append(d.ExtraExtensions, pkix.Extension{Id: id, Critical: pick(true, false), Value: must(hex.DecodeString(value))})
}

func (s *sample) verify() error {
	leaf, err := x509.ParseCertificate(s.Chain[0])
	if err != nil {
		return err
	}

	// A trusted certificate adds no path as an intermediate one. But Go can circle between two copies of a root until it
	// has used up its 100 signatures, and miss a valid chain.
	between := slices.DeleteFunc(slices.Clone(s.Chain[1:]), func(der []byte) bool {
		return slices.ContainsFunc(s.Roots, func(root []byte) bool { return slices.Equal(root, der) })
	})

	options := x509.VerifyOptions{Roots: pool(s.Roots), Intermediates: pool(between), DNSName: s.Host, CurrentTime: now}
	if s.Host == "" {
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	_, err = leaf.Verify(options)
	return err
}

func pool(encoded [][]byte) *x509.CertPool {
	readable := x509.NewCertPool()
	for _, der := range encoded {
		if certificate, err := x509.ParseCertificate(der); err == nil {
			readable.AddCert(certificate)
		}
	}
	return readable
}

func newKey() crypto.Signer {
	seed := make([]byte, ed25519.SeedSize)
	random.Read(seed)
	return ed25519.NewKeyFromSeed(seed)
}

func policy(id string) x509.OID { return must(x509.ParseOID(id)) }

func pick[T any](choices ...T) T { return choices[random.Intn(len(choices))] }

// some returns one or two of the choices.
func some[T any](choices ...T) (chosen []T) {
	for _, at := range random.Perm(len(choices))[:pick(1, 2)] {
		chosen = append(chosen, choices[at])
	}
	return chosen
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
