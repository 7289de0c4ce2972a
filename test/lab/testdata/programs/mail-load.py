#!/usr/bin/python3
"""Delivers and reads mail. See TestDovecotGuide.

"deliver" sends numbered messages over LMTP until /tmp/stop exists. "sort" reads them in one IMAP
session, and flags them and moves them to Archive. Neither repeats a command that has failed.
"verify COUNT" checks Archive, and prints its UIDs.
"""

import email
import imaplib
import os
import smtplib
import sys


def message(number):
    line = f"This is message {number}.\r\n"
    return f"Subject: {number}\r\n\r\n{line * (1 + number % 7 * 500)}".encode()


def number_of(text):
    number = int(email.message_from_bytes(text)["Subject"])
    assert text.endswith(message(number)), f"message {number} is damaged"
    return number


def ok(response):
    status, data = response
    assert status == "OK", f"got {response}, want OK"
    return data


def log_in(mailbox):
    imap = imaplib.IMAP4("127.0.0.1")
    ok(imap.login("alice", "secret"))
    ok(imap.select(mailbox))
    return imap


def search(imap, criterion):
    return ok(imap.uid("SEARCH", criterion))[0].split()


def deliver():
    lmtp = smtplib.LMTP("/run/dovecot/lmtp")
    number = 0
    while not os.path.exists("/tmp/stop"):
        number += 1
        lmtp.sendmail("bob@example.org", "alice", message(number))
        print(number, flush=True)


def sort():
    imap = log_in("INBOX")
    ok(imap.create("Archive"))
    while True:
        last_pass = os.path.exists("/tmp/deliver.code")
        ok(imap.noop())
        for uid in search(imap, "ALL"):
            number = number_of(ok(imap.uid("FETCH", uid, "BODY[]"))[0][1])
            ok(imap.uid("STORE", uid, "+FLAGS", r"(\Flagged)"))
            ok(imap.uid("MOVE", uid, "Archive"))
            print(number, flush=True)
        if last_pass:
            return


def verify(count):
    left = search(log_in("INBOX"), "ALL")
    assert not left, f"INBOX: got {left}, want no messages"

    imap = log_in("Archive")
    unmarked = search(imap, "OR UNSEEN UNFLAGGED")
    assert not unmarked, f"{unmarked} have lost a flag"

    parts = ok(imap.uid("FETCH", "1:*", "BODY.PEEK[]"))
    numbers = [number_of(part[1]) for part in parts if isinstance(part, tuple)]
    assert sorted(numbers) == list(range(1, int(count) + 1)), f"got {numbers}, want 1 to {count}"
    print(imap.response("UIDVALIDITY"), list(zip(search(imap, "ALL"), numbers)))


{"deliver": deliver, "sort": sort, "verify": verify}[sys.argv[1]](*sys.argv[2:])
