// A second implementation of sealed values, from docs/adr/0051-sealed-values.md and Go's crypto/hpke (Go 1.26).
//
//    go run second.go open KEY-FILE NAME <LINE
//    go run second.go seal KEY-FILE NAME <SECRET
package main

import (
    "crypto/ecdsa"
    "crypto/hpke"
    "crypto/sha256"
    "crypto/x509"
    "encoding/base64"
    "encoding/pem"
    "fmt"
    "hash/crc32"
    "io"
    "log"
    "os"
    "strings"
)

const mark = "etcd-py-sealed-1:"

func must[T any](value T, err error) T {
    if err != nil {
        log.Fatal(err)
    }
    return value
}

func line(id, name string, ciphertext []byte) string {
    text := mark + id + ":"
    for _, each := range []byte(name) {
        if strings.IndexByte("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789/_.~-", each) >= 0 {
            text += string(rune(each))
        } else {
            text += fmt.Sprintf("%%%02X", each)
        }
    }
    text += ":" + base64.RawURLEncoding.EncodeToString(ciphertext)
    return fmt.Sprintf("%s:%08x", text, crc32.ChecksumIEEE([]byte(text)))
}

func main() {
    block, _ := pem.Decode(must(os.ReadFile(os.Args[2])))
    key := must(must(x509.ParsePKCS8PrivateKey(block.Bytes)).(*ecdsa.PrivateKey).ECDH())
    private := must(hpke.NewDHKEMPrivateKey(key))
    id := fmt.Sprintf("%x", sha256.Sum256(key.PublicKey().Bytes()))[:16]
    name, input := os.Args[3], must(io.ReadAll(os.Stdin))
    info := []byte(mark + name)
    if os.Args[1] == "seal" {
        fmt.Print(line(id, name, must(hpke.Seal(private.PublicKey(), hpke.HKDFSHA256(), hpke.AES256GCM(), info, input))))
        return
    }
    ciphertext := must(base64.RawURLEncoding.DecodeString(strings.Split(string(input), ":")[3]))
    if line(id, name, ciphertext) != string(input) {
        log.Fatal("the line has another key pair, name or checksum")
    }
    os.Stdout.Write(must(hpke.Open(private, hpke.HKDFSHA256(), hpke.AES256GCM(), info, ciphertext)))
}
