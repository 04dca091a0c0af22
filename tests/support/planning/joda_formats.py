"""Joda date formats, each with a date in that format. Real nodes confirm the translations."""

# The Joda format, its java.time translation, and a date.
EXACT = (
    ("YYYY-MM-dd HH:mm:ss", "uuuu-MM-dd HH:mm:ss", "2020-06-15 10:11:12"),
    ("yyyy-MM-dd", "uuuu-MM-dd", "0000-01-01"),
    ("yyyy/MM/dd HH:mm:ss||yyyy/MM/dd||epoch_millis", "uuuu/MM/dd HH:mm:ss||uuuu/MM/dd||epoch_millis", "1960/12/31"),
    ("yyyyMMddHHmmssSSS", "uuuuMMddHHmmssSSS", "20201231235958123"),
    ("YYYY-MM", "uuuu-MM", "2021-03"),
    ("M/d/yyyy H:mm", "M/d/uuuu H:mm", "1/2/2020 0:30"),
    ("MMM dd HH:mm:ss", "MMM dd HH:mm:ss", "Oct 11 22:14:15"),
    ("EEE, dd MMMM yyyy", "EEE, dd MMMM uuuu", "Mon, 15 June 2020"),
    ("HH:mm:ss.SSS", "HH:mm:ss.SSS", "10:11:12.013"),
    ("[yyyy-MM-dd] 'Year Z' HH", "'['uuuu-MM-dd']' 'Year Z' HH", "[2020-06-15] Year Z 10"),
    ("yyyy-MM-dd HH:mmZ", "uuuu-MM-dd HH:mmZ||uuuu-MM-dd HH:mmXXX||uuuu-MM-dd HH:mmX", "2020-06-15 10:11+05:30"),
    ("yyyy-MM-dd HH:mmZZ", "uuuu-MM-dd HH:mmxxx||uuuu-MM-dd HH:mmX", "2020-06-15 10:11Z"),
    ("dateOptionalTime||epoch_second", "dateOptionalTime||epoch_second", "2020-6-15T10"),
    ("8yyyy-MM-dd hh:mm||yy", "8yyyy-MM-dd hh:mm||yy", "2020-06-15 10:11"),
)
INEXACT = (
    "yy-MM-dd",  # java.time has no years before 2000
    "yyyy-MM-dd hh:mm:ss",  # it drops the time
    "yyyy-mm-dd",  # it drops the day
    "yyyy-MM-dd HH:mm:SS",
    "yyyy-MM-DD",
    "yyyy-DDD",
    "M/d/yyyy h:mm a",
    "xxxx-ww",
    "CC",
    "yyyy-MM-dd HH:mm z",
    "yyyy-MM-dd HH:mm ZZZ",
    "yyyyMd",
    "yyyy-MM-dd'T",
    "yyyy-MM-dd||yy",
    "yyyyMMdd||epoch_millis",
    "MM/dd/yyyy||d/M/yyyy",
)
