apiVersion: v1
binaryData:
  bin: AP8B
data:
  "1": one
  app.conf: |
    line one
      line two
  crlf.txt: "a\r\nb \r\n"
  date: "2024-01-02"
  empty: ""
  long: 'word word word word word word word word word word word word word word word
    word word word word word word word word word word word word word word word '
  name: "Zoë☃\U0001F600"
  none: "null"
  "on": "yes"
  port: "8080"
  pw: '!Tr0ub4dor'
  t: "12:30"
  "y": "n"
  zip: "01234"
kind: ConfigMap
metadata:
  name: app
